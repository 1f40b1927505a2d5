"""Which binaries fit a host, and the wheel that it gets."""

import os
import shutil
import subprocess
import sys
from dataclasses import replace
from importlib.metadata import distribution
from pathlib import Path

import pytest

from flightmode import _native
from flightmode.errors import RequestWrong, StepFailed
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.release import cache
from flightmode.provision.release.binaries_and_platforms import PROGRAMS, Binaries, untar
from flightmode.provision.release.cargo import PROFILE
from flightmode.provision.release.read_installed_source import read_source
from flightmode.provision.release.wheel_format import pack_wheel
from flightmode.provision.release.wheels import READY, release_from_source
from flightmode.version import version_with_commit
from tests.operator_machine import ROOT
from tests.unit.provision.release.parts import ARM, INTEL, TRIXIE, binaries, elf, source


def test_binaries_fit_hosts_with_their_processor_and_their_glibc() -> None:
    def fits(these: Binaries) -> list[bool]:
        return [these.can_run_on(kind) for kind in (INTEL, TRIXIE, ARM)]

    assert fits(binaries()) == [True, True, False]
    assert fits(binaries(183)) == [False, False, True]
    assert fits(binaries(needs="GLIBC_2.39")) == [False, True, False]
    assert fits(replace(binaries(), extension=elf(needs="GLIBC_2.42"))) == [False] * 3
    on_nixos = elf(loader="/nix/store/abc-glibc/lib64/ld-linux-x86-64.so.2")
    with_musl = elf().replace(b"GLIBC", b"other")
    for wrong in (on_nixos, with_musl, b"\xcf\xfa\xed\xfe" + elf()[4:], b""):
        for name in PROGRAMS:
            assert fits(Binaries.from_outputs({**binaries().outputs, name: wrong})) == [False] * 3


@pytest.mark.slow
def test_the_real_binaries_fit_this_processor_and_no_other() -> None:
    places = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    programs = (Path(shutil.which(name, path=places) or name).read_bytes() for name in PROGRAMS)
    real = Binaries(Path(_native.__file__).read_bytes(), tuple(programs))
    fitting = [name for name in ("x86_64", "aarch64") if real.can_run_on(replace(TRIXIE, machine=name))]
    assert fitting == [os.uname().machine]


def own_wheel(directory: Path, archive: bytes) -> Path:
    ((name, content),) = (file for file in untar(archive).items() if file[0].endswith(".whl"))
    (directory / name).write_bytes(content)
    return directory / name


@pytest.mark.slow
def test_pip_installs_the_wheel_and_hosts_get_the_same_from_that_install(tmp_path: Path) -> None:
    kind = INTEL if os.uname().machine == "x86_64" else ARM
    mine = source("print('up')", compiled=binaries(62 if kind == INTEL else 183))
    wheel, site = (
        own_wheel(tmp_path, release_from_source(mine).archive_for(kind, HostRole.DATABASE)),
        tmp_path / "site",
    )
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--target", str(site)]
    subprocess.run([*pip, str(wheel)], check=True)
    wheel.unlink()
    assert [name for name in PROGRAMS if not os.access(site / "bin" / name, os.X_OK)] == []
    (about,) = site.glob("*.dist-info")
    assert read_source(site / "flightmode", distribution("pip").at(about)) == mine


@pytest.mark.parametrize("installed", [None, binaries(183)], ids=["none", "another processor's"])
def test_no_wheel_is_packed_without_binaries_that_fit(installed: Binaries | None) -> None:
    with pytest.raises(StepFailed, match="not compiled for Debian 12 on x86_64"):
        release_from_source(source(compiled=installed)).archive_for(INTEL, HostRole.DATABASE)


def test_binaries_are_reused_until_the_rust_sources_or_the_profile_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first = release_from_source(source())
    first.cache_binaries(binaries(), INTEL, HostRole.DATABASE)
    assert release_from_source(source()).name == first.name
    later = release_from_source(source(code="edited"))
    assert later.name != first.name
    assert later.binaries_for(INTEL, HostRole.DATABASE) == later.binaries_for(TRIXIE, HostRole.DATABASE) == binaries()
    assert later.binaries_for(ARM, HostRole.DATABASE) is None
    assert release_from_source(source(rust="edited")).binaries_for(INTEL, HostRole.DATABASE) is None
    monkeypatch.setenv(PROFILE, "dev")
    assert release_from_source(source()).binaries_for(INTEL, HostRole.DATABASE) is None
    assert release_from_source(source()).name != first.name
    monkeypatch.setenv(PROFILE, "fast")
    with pytest.raises(RequestWrong, match="set it to `release` or `dev`"):
        release_from_source(source())


def test_a_named_wheel_supplies_the_binaries_if_it_has_the_same_rust_sources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wheel = own_wheel(
        tmp_path,
        release_from_source(source(compiled=binaries(183))).archive_for(ARM, HostRole.DATABASE),
    )
    monkeypatch.setenv(READY, str(wheel))
    assert release_from_source(source(code="edited")).binaries_for(ARM, HostRole.DATABASE) == binaries(183)
    with pytest.raises(RequestWrong, match="was built from other Rust sources"):
        release_from_source(source(rust="edited"))
    wheel.write_bytes(wheel.read_bytes().replace(b"_native.abi3", b"_others.abi3"))
    with pytest.raises(RequestWrong, match="does not match its RECORD"):
        release_from_source(source())
    wheel.write_bytes(pack_wheel(source().version, source().package))
    with pytest.raises(RequestWrong, match="lacks the compiled proxy and fence"):
        release_from_source(source())
    wheel.write_text("no zip")
    with pytest.raises(RequestWrong, match="can't be read as a wheel"):
        release_from_source(source())


@pytest.mark.slow
def test_a_checkout_gives_its_commit_and_its_sources_but_not_its_binaries() -> None:
    found = read_source(ROOT / "flightmode", distribution("flightmode"))
    assert (found.checkout, found.binaries, found.version) == (ROOT, None, version_with_commit())
    assert f"\nVersion: {found.version}\n" in found.about["METADATA"].decode()
    assert {"Cargo.lock", "rust/fence/src/main.rs"} <= found.rust_files.keys()
    assert "flightmode/runbook/checks-fail.md" in found.package
    assert [name for name in found.package if name.endswith((".so", ".pyc"))] == []


@pytest.mark.parametrize("compiler", HostRole)
def test_only_a_database_node_s_binaries_serve_other_roles(compiler: HostRole) -> None:
    first = release_from_source(source())
    first.cache_binaries(binaries(), INTEL, compiler)
    first.archive_for(INTEL, compiler)
    for release in (first, release_from_source(source())):
        assert release.binaries_for(INTEL, compiler)
        served = {role for role in HostRole if release.binaries_for(INTEL, role)}
        assert served == ({*HostRole} if compiler is HostRole.DATABASE else {compiler})
    for role in {*HostRole} - served:
        with pytest.raises(StepFailed, match="not compiled"):
            first.archive_for(INTEL, role)


def test_cached_binaries_that_name_no_compiler_are_not_used() -> None:
    release = release_from_source(source())
    cache.store_archive(f"binaries-{release.build_id}-debian12-x86_64", binaries().to_tar())
    assert not any(release.binaries_for(INTEL, role) for role in HostRole)


def test_hosts_with_the_same_binaries_share_one_archive() -> None:
    release = release_from_source(source(compiled=binaries(183)))
    assert release.archive_for(ARM, HostRole.DATABASE) is release.archive_for(ARM, HostRole.WITNESS)
