"""Builds small projects with the real uv, Poetry, PDM, Pipenv, git and npm, and real Pythons."""

import json
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from flightmode.config.app import Application
from flightmode.errors import BuildFailed, LockStale
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.parts.app.machines import disk_scripts
from flightmode.parts.app.release.source.install_scripts import ask_for_wheels, get_locked_uv
from flightmode.parts.app.release.source.pack import check_project, pack_release
from hosts.python_mirror import serve_pythons
from tests.integration.build_bed import (
    AS_USER,
    BUILD_SYSTEM,
    BuildBed,
    fetch_tool_wheels,
    list_pins,
    open_bed,
    write_wheel,
)
from tests.unit.parts.app.project.projects import commit, git
from tests.unit.parts.app.project.samples import SAMPLES, STANDARD, read_sample

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(600)]

VERSION = "python -c 'import ssl, sqlite3, sys; print(*sys.version_info[:2], sep=\".\")'"
BACKEND = """import shutil
def build_wheel(to, config_settings=None, metadata_directory=None):
    shutil.copy("boxes-1.0-py3-none-any.whl", to)
    return "boxes-1.0-py3-none-any.whl"
"""


@pytest.fixture
def bed() -> Iterator[BuildBed]:
    with open_bed() as made:
        yield made


@pytest.mark.parametrize("tool", SAMPLES)
async def test_the_locked_versions_are_installed(bed: BuildBed, tool: str) -> None:
    sample = SAMPLES[tool]
    bed.commit({"pyproject.toml": "[tool.ruff]\n", sample.source: sample.text})
    assert bed.run_tool(sample.command) == 0
    bed.publish("2.0")
    assert bed.list_installed(await bed.build()) == {"hats==1.0"}
    boxes = "boxes==2.0" if tool == "pylock" else "boxes==1.0"
    more = await bed.build('python_packages = ["boxes"]')
    assert bed.list_installed(more) == {"hats==1.0", boxes}
    with pytest.raises(BuildFailed, match=r"^FM822.*don't fit together.*hats"):
        await bed.build('python_packages = ["caps"]')
    bed.commit({sample.source: sample.text.replace('>=1"', '>=2"')})
    with pytest.raises(LockStale):
        await bed.build()


@pytest.mark.parametrize("tool", ["poetry-1", "pipenv"])
async def test_a_project_without_its_lock_gets_its_packages(bed: BuildBed, tool: str) -> None:
    bed.commit({"pyproject.toml": "[tool.ruff]\n", SAMPLES[tool].source: SAMPLES[tool].text})
    assert bed.list_installed(await bed.build()) == {"hats==1.0"}


async def test_an_installer_with_another_hash_does_not_run(bed: BuildBed) -> None:
    (locked,) = (e for e in list_pins("pipenv") if e.startswith("pipenv=="))
    wheels = bed.base / "wheels"
    shutil.copytree(fetch_tool_wheels(), wheels, ignore=shutil.ignore_patterns("pipenv-*"))
    wheels.chmod(0o755)
    write_wheel(wheels, "pipenv", {"pipenv.py": b""}, locked.partition("==")[2])
    (bed.base / "uv/uv.toml").write_text(f'index-url = "{bed.index}"\nfind-links = ["{wheels}"]\n')
    bed.commit({SAMPLES["pipenv"].source: SAMPLES["pipenv"].text})
    with pytest.raises(BuildFailed, match=r"(?s)Hash mismatch.*pipenv"):
        await bed.build()


async def test_an_extra_that_pylock_lacks_is_found(bed: BuildBed) -> None:
    bed.commit({"pyproject.toml": STANDARD})
    assert bed.run_tool(SAMPLES["pylock"].command) == 0
    bed.commit({"pyproject.toml": STANDARD.replace("Hats", "hats[box]")})
    with pytest.raises(BuildFailed, match=r"^FM822.*pylock\.toml lacks"):
        await bed.build()


def make_library(bed: BuildBed) -> str:
    """Commit the package boxes, and return its URL."""
    library = bed.base / "boxes"
    commit(library, {"pyproject.toml": BUILD_SYSTEM, "backend.py": BACKEND})
    wheel = bed.base / "index/boxes/boxes-1.0-py3-none-any.whl"
    (library / wheel.name).write_bytes(wheel.read_bytes())
    commit(library, {})
    git(library, "tag", "v1")
    git(bed.base, "clone", "--bare", "boxes", "index/boxes.git")
    git(bed.base / "index/boxes.git", "update-server-info")
    return f"{bed.index}/boxes.git"


async def test_a_dependency_comes_from_git(bed: BuildBed) -> None:
    bed.commit({"requirements.txt": f"boxes @ git+{make_library(bed)}@v1\n"})
    assert check_project(bed.shop, Application()).needs_git
    assert bed.list_installed(await bed.build()) == {"boxes==1.0"}


def test_uv_and_flightmode_agree_on_which_lock_is_stale(bed: BuildBed) -> None:
    url = make_library(bed)
    variants = [
        '"hats>=1"]',
        '"Hats >= 1.0"]',
        '"hats[box]>=1"]',
        '"hats>=1,<3"]',
        "\"hats>=1; python_version < '3.13'\"]",
        '"hats>=1"]\n[project.optional-dependencies]\nAll_Of = ["shop[b]"]\nb = ["boxes"]',
        '"hats>=1"]\n[dependency-groups]\nweb = ["boxes"]\nall = [{include-group = "web"}]',
        '"hats>=1"]\n[tool.uv]\ndev-dependencies = ["boxes"]',
        '"hats>=1"]\n[tool.uv]\nconstraint-dependencies = ["hats<2"]',
        '"hats>=1"]\n[tool.uv]\noverride-dependencies = ["hats==1"]',
        f'"boxes @ git+{url}@v1"]',
        f'"boxes @ git+{url}"]',
        f'"boxes>=1"]\n[tool.uv.sources]\nboxes = {{ git = "{url}", tag = "v1" }}',
        '"hats @ INDEX/hats/hats-1.0-py3-none-any.whl"]',
        '"hats"]\n[tool.uv.sources]\nhats = { index = "own" }\n'
        '[[tool.uv.index]]\nname = "own"\nurl = "INDEX"\nexplicit = true',
        '"hats>=1"]',
    ]
    for number, variant in enumerate(variants):
        bed.commit({"pyproject.toml": STANDARD.replace('"Hats>=1"]', variant)})
        if number and bed.run_tool("uv lock --check") != 0:
            with pytest.raises(LockStale):
                check_project(bed.shop, Application())
            assert bed.run_tool("uv lock") == 0
        elif not number:
            assert bed.run_tool("uv lock") == 0
        check_project(bed.shop, Application())


async def test_a_member_of_a_workspace_gets_its_lock_python_and_front_end(bed: BuildBed) -> None:
    script = "mkdir -p ../backend/site && node -p 6*7 > ../backend/site/index.html"
    bed.commit(
        {
            "pyproject.toml": '[dependency-groups]\ndev = ["boxes"]\n[tool.uv.workspace]\nmembers = ["back*"]\n',
            ".env": "A=1",
            "backend/pyproject.toml": STANDARD,
            "frontend/package.json": json.dumps({"scripts": {"build": script}}),
        }
    )
    assert bed.run_tool("uv lock") == 0
    bed.publish("2.0")
    bed.commit({".python-version": "3.14\n"})
    npm = "cd ../frontend && npm --offline --no-update-notifier run build"
    with serve_pythons(minors=["3.14"]) as mirror:
        settings = f'python_mirror = "{mirror}"\nbuild = "cat site/index.html > copy"\n'
        settings += f'frontend = {{ command = "{npm}", output = "site" }}'
        release = await bed.build(settings, "backend")
    assert bed.list_installed(release) == {"hats==1.0"}
    assert bed.run_in(release, f"{VERSION}; cat copy ../.env").split() == ["3.14", "42", "A=1"]


async def test_a_python_is_fetched_when_needed_and_kept_while_it_is_used(bed: BuildBed) -> None:
    pythons = bed.machine.root / "pythons"
    with serve_pythons(minors=["3.12"]) as mirror:
        settings = f'python_mirror = "{mirror}"'
        bed.commit({"requirements.txt": "modern==1.0\n"})
        needed = await bed.build(settings)
        assert bed.run_in(needed, VERSION) == "3.12"
        (home,) = pythons.glob("cpython*")
        if AS_USER:
            with pytest.raises(subprocess.CalledProcessError):
                bed.run_in(needed, f"touch {home}/lib/python3.12/os.py")

        (bed.machine.root / "current").symlink_to(bed.machine.root / "releases" / needed)
        bed.commit({"runtime.txt": "python-3.11"})
        with pytest.raises(BuildFailed, match=r"^FM822.*the packages fit Python 3\.14, but not 3\.11"):
            await bed.build(settings)
        bed.commit({".python-version": "3.13"})
        with pytest.raises(BuildFailed, match=r"^FM822.*no Python .* ==3\.13\.\* \(\.python-v"):
            await bed.build(settings)
    bed.commit({".python-version": ">=3.9,<3.12", "requirements.txt": "hats"})
    debian = await bed.build()
    assert bed.run_in(debian, "realpath .venv/bin/python").startswith("/usr/bin/")
    assert bed.machine.sh(disk_scripts.prune_releases(PRODUCTION, [debian])).status == 0
    assert bed.run_in(needed, VERSION) == "3.12"
    (bed.machine.root / "current").unlink()
    assert bed.machine.sh(disk_scripts.prune_releases(PRODUCTION, [debian])).status == 0
    assert not home.exists()


async def test_the_wheels_choose_the_python_once(bed: BuildBed) -> None:
    bed.publish_files("fast", ["cp311", "cp312"])
    bed.publish_files("plain", [], BACKEND.replace("boxes", "plain"))
    with serve_pythons() as mirror:
        settings = f'python_mirror = "{mirror}"'
        bed.commit({"requirements.txt": "fast==1.0\nplain==1.0\n"})
        bed.switch_to(first := await bed.build(settings))
        assert bed.run_in(first, VERSION) == "3.12"
        bed.commit({"requirements.txt": "hats"})
        assert bed.run_in(await bed.build(settings), VERSION) == "3.12"
        bed.commit({"requirements.txt": "fast==1.0", ".python-version": "3.14"})
        with pytest.raises(BuildFailed) as failed:
            await bed.build(settings)
    assert failed.value.hint_text == "echo 3.12 > .python-version"
    assert "fast==1.0" in (bed.machine.root / "output.log").read_text()


@pytest.mark.parametrize("tool", SAMPLES)
async def test_uv_is_asked_about_the_versions_of_each_kind_of_lock(bed: BuildBed, tool: str) -> None:
    bed.commit({"pyproject.toml": "[tool.ruff]\n", **read_sample(tool)})
    bed.publish("2.0")
    packed = pack_release(bed.shop, "HEAD", Application())
    (bed.base / "archive").write_bytes(packed.archive)
    ran = bed.machine.sh(ask_for_wheels(PRODUCTION.root, check_project(bed.shop, Application()), f"{bed.base}/archive"))
    newest = json.loads(ran.out)["resolved"][-1]
    assert (newest["minor"], [(e["name"], e["version"]) for e in newest["packages"]]) == (14, [("hats", "1.0")])


async def test_a_missing_package_is_named(bed: BuildBed) -> None:
    for line in ("nothing", "hats==9"):
        bed.commit({"requirements.txt": line})
        with pytest.raises(BuildFailed, match=f"^FM822.*the package index has no {line}"):
            await bed.build()


async def test_any_other_uv_is_replaced_and_only_by_the_locked_wheel(bed: BuildBed) -> None:
    uv, marker, settings = bed.machine.root / "uv", bed.base / "ran", bed.base / "pip.conf"
    other, right = f"#!/bin/sh\ntouch {marker}\n".encode(), settings.read_text()
    uv.write_bytes(other)
    version = get_locked_uv().version
    write_wheel(bed.base, "uv", {f"uv-{version}.data/scripts/uv": other}, version)
    settings.write_text(f"[global]\nno-index = true\nfind-links = {bed.base}\n")
    bed.commit({"requirements.txt": "hats"})
    with pytest.raises(BuildFailed, match=rf"^FM822.*uv {version}: .* does not have the hash"):
        await bed.build()
    settings.write_text(right)
    assert bed.list_installed(await bed.build()) >= {"hats==1.0"}
    assert not marker.exists()
