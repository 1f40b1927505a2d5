"""A new user installs from a git address with uv, with or without Rust, and provisions four bare hosts."""

import os
import shutil
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from flightmode.provision.release.cargo import PROFILE
from flightmode.provision.release.compile_on_host import BUILDS
from flightmode.provision.release.rust_toolchain import MIRROR, PINS, TOOLCHAIN
from flightmode.version import NEXT
from hosts.file_server import serve_directory
from hosts.python_mirror import mirror_variables
from hosts.rust_mirror import pack_local_toolchain
from tests.hosts.machines import MACHINES, NODES, Founder, bare_founder, missing
from tests.operator_machine import ROOT, git, repository, without_cargo, without_linux

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(2400),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


def install(home: Path, environment: dict[str, str]) -> str:
    """Install the repository in `home`, and delete it.  Return the version."""
    commit = git(home / "git", "rev-parse", "HEAD")
    began_s = time.monotonic()
    uv = [sys.executable, "-m", "uv", "tool", "install", "--quiet", "--python", sys.executable]
    places = {"UV_TOOL_DIR": f"{home}/tools", "UV_TOOL_BIN_DIR": f"{home}/bin"}
    subprocess.run([*uv, f"git+{home.as_uri()}/git"], cwd=home, env=environment | places, check=True)
    print(f"uv tool install took {time.monotonic() - began_s:.0f} s")
    shutil.rmtree(home / "git")
    return f"{NEXT}.dev202601020304+g{commit[:8]}"


def trust_this_machine_s_authorities(me: Founder) -> None:
    """Install this machine's CAs on the hosts, which reach Rust's registry through its network."""
    local = "usr/local/share/ca-certificates"
    for machine in me.hosts.machines.values():
        for each in Path("/", local).glob("*.crt"):
            shutil.copy(each, machine.root / local)
        me.hosts.ssh(machine.name, "update-ca-certificates")


def find_rust(me: Founder) -> list[str]:
    """Return each file on any host that is one of Rust's compilers."""
    find = "find / -xdev -type f '(' -name rustc -o -name cargo -o -name 'librustc_driver*' ')' -size +100k || true"
    return [f"{name}:{path}" for name in MACHINES for path in me.hosts.ssh(name, find).split()]


def check_cluster(me: Founder, version: str) -> None:
    me.until_whole()
    status = me.asks("status")
    assert status is not None
    assert [node["version"] for node in status["nodes"]] == [version] * len(NODES)
    me.make_database()
    with me.tunnel() as conninfo, psycopg.connect(conninfo) as client:
        assert client.execute("SELECT 1").fetchone() == (1,)
    assert find_rust(me) == []
    for name in MACHINES:
        me.hosts.ssh(name, f"test ! -e {BUILDS} && test ! -e /etc/tmpfiles.d/flightmode-build.conf")


def check_stopped_build(me: Founder) -> None:
    """Stop the build's unit as soon as it has unpacked a part of the toolchain."""
    stop = f"until test -x {BUILDS}/*/{TOOLCHAIN}/bin/cargo; do sleep 0.1; done; systemctl stop 'flightmode-build-*'"
    for name in ("ams", "fra"):
        me.hosts.ssh(name, f'systemd-run --quiet --unit=stopper /bin/sh -c "{stop}"')
    stopped = me.types("provision", "--config", str(me.toml), within_s=900)
    assert stopped.status != 0
    assert "the build ended without a status" in " ".join(stopped.out.split())
    assert find_rust(me) == []
    for name in ("ams", "fra"):
        me.hosts.ssh(name, "systemctl stop stopper || true")


def test_one_host_compiles_once_for_an_operator_without_rust(tmp_path: Path) -> None:
    mirror_dir = pack_local_toolchain()
    repository(tmp_path / "git")
    shutil.copy(mirror_dir / PINS.name, tmp_path / "git" / PINS.relative_to(ROOT))
    git(tmp_path / "git", "commit", "--quiet", "--all", "--message", "pin the mirror's archives")
    # cargo's dev profile saves minutes, unless the variable asks for another one.
    environment = {PROFILE: "dev", **without_cargo(tmp_path), **mirror_variables()}
    version = install(tmp_path, environment)
    without_linux(tmp_path)
    with bare_founder() as bare, serve_directory(mirror_dir, bare.hosts.entrance) as mirror:
        environment |= {"PYTHONPATH": str(tmp_path), MIRROR: mirror}
        me = replace(bare, environment=environment, program=(f"{tmp_path}/bin/flightmode",))
        trust_this_machine_s_authorities(me)
        me.begins()
        assert f"install {version}-" in me.does("provision", "--plan").out
        check_stopped_build(me)

        output = me.does("provision", within_s=2000).out
        assert "the cluster is healthy" in output
        assert "parts are compiled" in output
        assert output.rindex("compile Flightmode for") < output.index("etcd-server")
        check_cluster(me, version)

        assert "nothing to do" in me.does("provision").out
        # A host that has lost its release gets it from the cache, even without a package index.
        me.hosts.ssh("wit", "rm /opt/flightmode/current/.complete")
        again = replace(me, environment={**environment, "PIP_NO_INDEX": "1"}).does("provision").out
        assert f"install {version}-" in again
        assert "compil" not in again


def test_no_host_compiles_for_an_operator_with_rust(tmp_path: Path) -> None:
    repository(tmp_path / "git")
    environment = {PROFILE: "dev", **without_cargo(tmp_path), **mirror_variables()}
    version = install(tmp_path, environment | {"PATH": os.environ["PATH"]})
    with bare_founder() as bare, serve_directory(tmp_path / "no-rust", bare.hosts.entrance) as mirror:
        me = replace(bare, environment=environment | {MIRROR: mirror}, program=(f"{tmp_path}/bin/flightmode",))
        me.begins()
        output = me.does("provision", within_s=2000).out
        assert "the cluster is healthy" in output
        assert "compile Flightmode" not in output
        check_cluster(me, version)
