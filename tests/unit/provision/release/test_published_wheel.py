"""The wheels beside the installed one's source."""

import asyncio
import os
import shutil
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from importlib.metadata import Distribution
from pathlib import Path

import pytest
import trustme
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from flightmode.errors import WheelRefused
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.release.binaries_and_platforms import PROGRAMS, Binaries
from flightmode.provision.release.compile_on_host import LOOK
from flightmode.provision.release.published_wheel import compute_pin, fetch_binaries, locate_wheel, name_wheel
from flightmode.provision.release.read_installed_source import ReleaseSource, read_source
from flightmode.provision.release.wheel_format import EXTENSION_IN_WHEEL, pack_wheel
from flightmode.provision.release.wheels import release_from_source
from requirements.pin_binaries import pin_binaries
from tests.unit.provision.release.parts import ARM, INTEL, binaries, source
from tests.unit.provision.release.prepare_setup import Host, poll_often, prepare_all, rust_mirror  # noqa: F401

VERSION = source().version
STEM = f"flightmode-{VERSION}"
PURE, FOR_INTEL, FOR_ARM = f"{STEM}-py3-none-any.whl", name_wheel(VERSION, "x86_64"), name_wheel(VERSION, "aarch64")
PLANTED = replace(binaries(), programs=(*binaries().programs[:-1], binaries().programs[-1] + b"more"))


def build(compiled: Binaries | None, changed: dict[str, bytes] | None = None) -> bytes:
    about = {**source().about, "WHEEL": b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"}
    about["entry_points.txt"] = b"[console_scripts]\nflightmode = flightmode:run\n"
    files = {**source().package, **(changed or {}), **{f"{STEM}.dist-info/{name}": about[name] for name in about}}
    if compiled:
        files[EXTENSION_IN_WHEEL] = compiled.extension
        files |= {f"{STEM}.data/scripts/{name}": compiled.outputs[name] for name in PROGRAMS}
    return pack_wheel(VERSION, files)


@pytest.fixture
def dist(tmp_path: Path) -> Path:
    (directory := tmp_path / "my wheels").mkdir(0o755)
    for name, compiled in ((PURE, None), (FOR_INTEL, binaries()), (FOR_ARM, binaries(183))):
        (directory / name).touch(0o644)
        (directory / name).write_bytes(build(compiled))
    return directory


def install_from(url: str) -> ReleaseSource:
    return replace(source(), origin={"url": f"{url}/{PURE}", "archive_info": {}})


async def prepare(mine: ReleaseSource, tmp_path: Path) -> tuple[list[str], str]:
    """Return who compiled, and what the user read."""
    hosts = {"ams": Host(tmp_path / "ams"), "wit": Host(tmp_path / "wit", "aarch64", "13")}
    release, steps = release_from_source(mine), list[ProvisionProgress]()
    await prepare_all(release, hosts, steps.append)
    assert [release.binaries_for(kind, HostRole.WITNESS) for kind in (INTEL, ARM)] == [binaries(), binaries(183)]
    return [name for name in hosts if hosts[name].calls("cargo")], "\n".join(each.said for each in steps)


async def test_each_processor_gets_its_wheel_and_a_later_run_needs_no_file(dist: Path, tmp_path: Path) -> None:
    assert (await prepare(install_from(dist.as_uri()), tmp_path))[0] == []
    shutil.rmtree(dist)
    assert await prepare(install_from(dist.as_uri()), tmp_path) == ([], "")


@pytest.mark.slow
async def test_a_missing_wheel_is_named_and_a_server_compiles(dist: Path, tmp_path: Path) -> None:
    (dist / FOR_ARM).unlink()
    compilers, said = await prepare(install_from(dist.as_uri()), tmp_path)
    assert compilers == ["wit"]
    assert f"got no wheel from {dist / FOR_ARM} (No such file or directory)" in said


WRONG = {
    "can't be read as a wheel": build(binaries())[:-30],
    "does not match its RECORD": build(binaries()).replace(b"__init__", b"__main__"),
    "another version, '0.1.0'": build(binaries(), {"flightmode/version.txt": b"0.1.0\n"}),
    "Cargo.toml' differs": build(binaries(), {"flightmode/_rust/Cargo.toml": b"edited"}),
    "more.py' differs": build(binaries(), {"flightmode/more.py": b""}),
    "lacks the compiled": build(None),
    "can't run on Debian 12 on x86_64": build(binaries(183)),
    "can't run on Debian 12": build(binaries(needs="GLIBC_2.39")),
    "has other binaries": build(PLANTED),
}


@pytest.mark.parametrize("why", WRONG)
async def test_a_wrong_wheel_is_refused_before_a_host_is_changed(dist: Path, tmp_path: Path, why: str) -> None:
    (dist / FOR_INTEL).write_bytes(WRONG[why])
    host = Host(tmp_path / "ams")
    release = release_from_source(replace(install_from(dist.as_uri()), pins=(compute_pin(binaries()),)))
    with pytest.raises(WheelRefused, match=why):
        await prepare_all(release, {"ams": host}, print)
    assert (host.ran, release.binaries_for(INTEL, HostRole.DATABASE)) == ([LOOK], None)


@pytest.mark.parametrize("name", [FOR_INTEL, "."])
@pytest.mark.parametrize(("mode", "owner"), [(0o757, None), (0o755, (4242, -1)), (0o775, (-1, 4242))])
def test_what_another_user_could_write_needs_a_pin(dist: Path, name: str, mode: int, owner: tuple | None) -> None:
    (dist / name).chmod(mode)
    if owner:
        if os.geteuid() != 0:
            pytest.skip("only root can give a file away")
        os.chown(dist / name, *owner)
    with pytest.raises(WheelRefused, match="may come from another user"):
        fetch_binaries(dist / FOR_INTEL, source(), INTEL)
    assert fetch_binaries(dist / FOR_INTEL, replace(source(), pins=(compute_pin(binaries()),)), INTEL) == binaries()


def test_the_users_own_file_in_tmp_is_taken_and_a_pipe_is_not_awaited(dist: Path) -> None:
    dist.chmod(0o1777)
    assert fetch_binaries(dist / FOR_INTEL, source(), INTEL) == binaries()
    os.mkfifo(dist / "pipe")
    with pytest.raises(WheelRefused, match="not a plain file"):
        fetch_binaries(dist / "pipe", source(), INTEL)


@pytest.mark.parametrize(
    ("url", "kind", "place"),
    [
        ("file:///a%20b/f.tar.gz", "archive_info", Path("/a b", FOR_ARM)),
        ("file:///src", "dir_info", Path("/src/dist", FOR_ARM)),
        ("file:///src", "vcs_info", Path("/src/dist", FOR_ARM)),
        ("https://me:pw@a.test/v1/f.whl?key=1#x", "archive_info", f"https://a.test/v1/{FOR_ARM.replace('+', '%2B')}"),
        ("https://a.test/f.git", "vcs_info", None),
    ],
)
def test_the_place_follows_from_the_installers_record(url: str, kind: str, place: object) -> None:
    assert locate_wheel(replace(source(), origin={"url": url, kind: {}}), "aarch64") == place


@pytest.fixture
async def forge(dist: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    async def answer(request: web.BaseRequest) -> web.Response:
        _, folder, name = request.path.split("/")
        moved = {"release": f"/files/{name}", "plain": f"http://{request.host}/files/{name}", "loop": name}
        if folder in moved:
            return web.Response(status=302, headers={"location": moved[folder]})
        if folder == "files":
            return web.Response(body=(dist / name).read_bytes())
        return web.Response(status=200 if folder == "login" else 404, content_type="text/html")

    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(dist / "ca.pem")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(dist / "ca.pem"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    server = RawTestServer(answer)
    await server.start_server(ssl=context)
    yield f"https://127.0.0.1:{server.port}"
    await server.close()


@pytest.mark.slow
async def test_wheels_come_from_the_installed_ones_https_folder(forge: str, tmp_path: Path) -> None:
    assert (await prepare(install_from(f"{forge}/release"), tmp_path))[0] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("folder", "why"),
    [
        ("plain", "only over HTTPS"),
        ("none", "HTTP 404"),
        ("login", "a web page"),
        ("loop", "too many redirects"),
        ("files", "CERTIFICATE_VERIFY_FAILED"),
    ],
)
async def test_a_failed_download_says_why_and_servers_compile(forge: str, dist: Path, folder: str, why: str) -> None:
    if folder == "files":
        trustme.CA().cert_pem.write_to_path(dist / "ca.pem")
    compilers, said = await prepare(install_from(f"{forge}/{folder}"), dist.parent)
    assert compilers == ["ams", "wit"]
    assert why in said


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("variable", "value", "why"),
    [
        ("https_proxy", "http://me:secret@{}", "HTTP 407"),
        ("https_proxy", "me:secret@{}", "HTTP 407"),
        ("all_proxy", "http://me:secret@{}", "HTTP 407"),
        ("https_proxy", "https://me:secret@{}", "Cannot connect to host {}"),
        ("all_proxy", "socks5://me:secret@{}", "no HTTP proxy"),
    ],
)
async def test_a_download_never_skips_the_proxy_or_prints_its_password(
    forge: str, monkeypatch: pytest.MonkeyPatch, variable: str, value: str, why: str
) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        has_password = b"Proxy-Authorization: Basic bWU6c2VjcmV0" in await reader.read(1 << 16)
        writer.write(b"HTTP/1.1 %d No\r\n\r\n" % (407 if has_password else 400))
        writer.close()

    for name in [each for each in os.environ if each.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    url = f"{forge}/files/{FOR_INTEL}"
    async with await asyncio.start_server(refuse, "127.0.0.1") as proxy:
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        monkeypatch.setenv(variable, value.format(address))
        with pytest.raises(OSError, match=why.format(address)) as failure:
            await asyncio.to_thread(fetch_binaries, url, source(), INTEL)
        assert "secret" not in str(failure.value)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        assert await asyncio.to_thread(fetch_binaries, url, source(), INTEL) == binaries()


@pytest.mark.slow
@pytest.mark.parametrize("installer", ["pip install --target site", "uv tool install --offline --no-cache"])
def test_a_real_installer_keeps_the_place_and_the_pins(dist: Path, installer: str) -> None:
    pin_binaries(dist)
    places = {"UV_TOOL_DIR": f"{dist}/site", "UV_TOOL_BIN_DIR": f"{dist}/bin", "UV_PYTHON": sys.executable}
    argv = [sys.executable, "-m", *installer.split(), "--quiet", "--no-index", f"./{PURE}"]
    subprocess.run(argv, cwd=dist, env=os.environ | places, check=True)
    about = next(dist.rglob("*.dist-info"))
    mine = read_source(about.parent / "flightmode", Distribution.at(about))
    assert locate_wheel(mine, "aarch64") == dist / FOR_ARM
    assert fetch_binaries(dist / FOR_ARM, mine, ARM) == binaries(183)
    (dist / FOR_INTEL).write_bytes(build(PLANTED))
    with pytest.raises(WheelRefused, match="has other binaries"):
        fetch_binaries(dist / FOR_INTEL, mine, INTEL)
