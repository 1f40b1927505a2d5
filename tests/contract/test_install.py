"""Flightmode installs from its source without cargo, and then needs neither Rust nor Linux.

pip builds without isolation and installs no dependencies here, so no package index is needed.
tests/hosts/test_install_from_git.py does it as a user does.
"""

import json
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass
from importlib.metadata import Distribution
from pathlib import Path

import pytest

from flightmode.cli.platform_check import reinstall_command
from flightmode.provision.release.read_installed_source import read_source
from flightmode.version import NEXT
from tests.operator_machine import repository, without_cargo, without_linux

pytestmark = pytest.mark.timeout(600)

Done = subprocess.CompletedProcess[str]
MAIN = "from flightmode.cli.main import run; run()"
ISOLATED = "import sys; sys.meta_path[:] = [f for f in sys.meta_path if 'editable' not in repr(f)]"
"""The editable install of the checkout would supply the extension that the package lacks."""


@dataclass(frozen=True)
class Operator:
    home: Path
    environment: dict[str, str]
    version: str

    def python(self, *words: str, cwd: str = ".", **more: str) -> Done:
        argv, environment = [sys.executable, *words], {**self.environment, **more}
        where = self.home / cwd
        return subprocess.run(argv, cwd=where, env=environment, capture_output=True, text=True)

    def installs(self, source: str, site: str, **more: str) -> Done:
        pip = ("-m", "pip", "install", "--no-index", "--no-deps", "--no-build-isolation")
        return self.python(*pip, "--no-compile", "--target", site, source, **more)

    def runs(self, code: str, *words: str) -> Done:
        return self.python("-c", f"{ISOLATED}\n{code}", *words, PYTHONPATH=f"{self.home}/site")


@pytest.fixture(scope="module")
def me(tmp_path_factory: pytest.TempPathFactory) -> Operator:
    """An operator who has installed a source package into `site`, and then deleted the package."""
    home = tmp_path_factory.mktemp("operator")
    commit = repository(home / "git")
    me = Operator(home, without_cargo(home), f"{NEXT}.dev202601020304+g{commit[:8]}")
    build = "from setuptools.build_meta import build_sdist; build_sdist('../dist')"
    built = me.python("-c", build, cwd="git")
    assert built.returncode == 0, built.stderr
    installed = me.installs(f"dist/flightmode-{me.version}.tar.gz", "site")
    assert installed.returncode == 0, installed.stderr
    shutil.rmtree(home / "dist")
    without_linux(home / "site")
    return me


@pytest.mark.parametrize("way", ["source package", "git address", pytest.param("directory", marks=pytest.mark.slow)])
@pytest.mark.slow
def test_each_install_holds_all_that_hosts_get_from_the_checkout(me: Operator, way: str) -> None:
    site = me.home / ("site" if way == "source package" else way)
    if not site.exists():
        address = f"git+{me.home.as_uri()}/git" if way == "git address" else "./git"
        done = me.installs(address, way)
        assert done.returncode == 0, done.stderr
    about = Distribution.at(site / f"flightmode-{me.version}.dist-info")
    installed = read_source(site / "flightmode", about)
    assert (installed.version, installed.binaries, installed.checkout) == (me.version, None, None)
    expected = read_source(me.home / "git" / "flightmode", about).package
    assert installed.package.keys() == expected.keys()
    assert installed.package == expected
    assert "Tag: py3-none-any" in str(about.read_text("WHEEL"))


def path_with_failing_rust(me: Operator, version: str) -> str:
    """Return a PATH whose Rust can only tell its version."""
    programs = me.home / f"rust-{version}"
    programs.mkdir()
    for name in ("cargo", "rustc"):
        script = f'#!/bin/sh\ncase $1 in -V|--version) echo "{name} {version}" ;; *) exit 101 ;; esac\n'
        (programs / name).write_text(script)
        (programs / name).chmod(0o755)
    return f"{programs}:{me.environment['PATH']}"


@pytest.mark.slow
def test_a_rust_that_is_too_old_is_not_used(me: Operator) -> None:
    done = me.installs("./git", "old cargo", PATH=path_with_failing_rust(me, "1.85.0"))
    assert done.returncode == 0, done.stderr
    assert "Tag: py3-none-any" in (me.home / f"old cargo/flightmode-{me.version}.dist-info/WHEEL").read_text()


@pytest.mark.slow
def test_a_cargo_that_fails_fails_the_install_and_the_way_out_works(me: Operator) -> None:
    path = path_with_failing_rust(me, "1.999.0")
    failed = me.installs("./git", "with cargo", PATH=path)
    assert failed.returncode != 0
    assert "put FLIGHTMODE_RUST=no in front" in failed.stderr
    assert me.installs("./git", "with cargo", PATH=path, FLIGHTMODE_RUST="no").returncode == 0


@pytest.mark.slow
def test_the_imitation_of_a_mac_stops_code_that_needs_linux(me: Operator) -> None:
    clock = me.runs("from flightmode.agent.clock import SystemClock; SystemClock().now_s()")
    assert "no attribute 'CLOCK_BOOTTIME'" in clock.stderr
    cgroups = me.runs("from flightmode.daemon.fence_launcher import cgroup_root; cgroup_root()")
    assert "not on a Mac: open /proc/self/cgroup" in cgroups.stderr


@pytest.mark.slow
def test_the_operator_s_commands_need_neither_rust_nor_linux(me: Operator) -> None:
    assert me.runs(MAIN, "--version").stdout == f"flightmode {me.version}\n"
    nodes = "--database ams=127.9.0.1 --database fra=127.9.0.2 --witness wit=127.9.0.3"
    toml = "--config cluster/flightmode.toml"
    # The help imports every verb.  No node runs, so the last commands end with 69.
    for line, status in (
        ("--help", 0),
        ("explain FM680", 0),
        (f"init cluster {nodes}", 0),
        (f"check {toml}", 0),
        (f"status {toml}", 69),
        (f"upgrade --plan {toml}", 69),
    ):
        done = me.runs(MAIN, *line.split())
        assert done.returncode == status, f"{line}: {done.stderr}"
    done = me.runs("from flightmode.provision.release.wheels import build_release; print(build_release().name)")
    assert done.stdout.startswith(f"{me.version}-"), done.stderr


@pytest.mark.parametrize("verb", ["demo", "fence", "proxy", "proxy check"])
@pytest.mark.slow
def test_a_command_that_needs_rust_says_what_to_type(me: Operator, verb: str) -> None:
    done = me.runs(MAIN, *verb.split())
    said = " ".join(done.stderr.split())
    assert done.returncode == 69, said
    assert f"FM525: `flightmode {verb}` needs the compiled proxy and fence" in said
    assert "--force-reinstall --no-deps --no-cache-dir file://" in said


@pytest.mark.parametrize("verb", ["agent", "steward", "demo"])
@pytest.mark.slow
def test_a_command_that_needs_linux_says_so_on_a_mac(me: Operator, verb: str) -> None:
    # Libraries choose their code for this system when they are imported, so they come first.
    load = f"from flightmode.cli.verbs import VERBS; VERBS[{verb!r}].load_command()"
    done = me.runs(f"{load}; sys.platform = 'darwin'; {MAIN}", verb)
    assert done.returncode == 69, done.stderr
    assert f"`flightmode {verb}` runs only on Linux" in done.stderr


@pytest.mark.parametrize(
    ("origin", "source"),
    [
        ({"url": "file:///a", "vcs_info": {"vcs": "git", "commit_id": "1f"}}, ["git+file:///a@1f"]),
        ({"url": "file:///a%20b", "dir_info": {"editable": True}}, ["--editable", "/a b"]),
        ({"url": "file:///a", "dir_info": {}}, ["file:///a"]),
        ({"url": "file:///a.whl", "archive_info": {}}, ["."]),
    ],
)
def test_the_hint_installs_the_same_source_again(origin: object, source: list[str]) -> None:
    hint = reinstall_command(json.dumps(origin))
    assert shlex.split(hint)[-len(source) :] == source
    assert shlex.split(hint)[:4] == [sys.executable, "-m", "pip", "install"]
