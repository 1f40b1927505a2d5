"""A new user without Rust installs from a git address, and provisions four bare hosts."""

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
from flightmode.version import NEXT
from hosts.python_mirror import mirror_variables
from tests.hosts.machines import MACHINES, NODES, Founder, bare_founder, missing
from tests.operator_machine import repository, without_cargo, without_linux

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(2400),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


def install(home: Path, environment: dict[str, str]) -> str:
    """Install into a new virtual environment, and delete the repository.  Return the commit."""
    commit, began_s = repository(home / "git"), time.monotonic()
    venv = [sys.executable, "-m", "venv", "venv"]
    for argv in (venv, ["venv/bin/pip", "install", "--quiet", f"git+{home.as_uri()}/git"]):
        subprocess.run(argv, cwd=home, env=environment, check=True)
    print(f"pip install took {time.monotonic() - began_s:.0f} s")
    shutil.rmtree(home / "git")
    return commit


def trust_this_machine_s_authorities(me: Founder) -> None:
    """Install this machine's CAs on the hosts, which reach Rust's registry through its network."""
    local = "usr/local/share/ca-certificates"
    for machine in me.hosts.machines.values():
        for each in Path("/", local).glob("*.crt"):
            shutil.copy(each, machine.root / local)
        me.hosts.ssh(machine.name, "update-ca-certificates")


def with_compiler(me: Founder) -> list[str]:
    return [name for name in MACHINES if me.hosts.ssh(name, "command -v cargo || true")]


def test_one_host_compiles_once_for_an_operator_without_rust(tmp_path: Path) -> None:
    # cargo's dev profile saves minutes, unless the variable asks for another one.
    environment = {PROFILE: "dev", **without_cargo(tmp_path), **mirror_variables()}
    version = f"{NEXT}.dev202601020304+g{install(tmp_path, environment)[:8]}"
    without_linux(tmp_path)
    environment["PYTHONPATH"] = str(tmp_path)
    with bare_founder() as bare:
        me = replace(bare, environment=environment, program=(f"{tmp_path}/venv/bin/flightmode",))
        trust_this_machine_s_authorities(me)
        me.begins()
        assert f"install {version}-" in me.does("provision", "--plan").out
        assert with_compiler(me) == []

        said = me.does("provision", within_s=2000).out
        assert "the cluster is healthy" in said
        assert "parts are compiled" in said
        assert said.rindex("compile Flightmode for") < said.index("etcd-server")
        (builder,) = with_compiler(me)
        assert builder in ("ams", "fra")
        me.hosts.ssh(builder, f"test ! -e {BUILDS}")
        me.until_whole()
        status = me.asks("status")
        assert status is not None
        assert [node["version"] for node in status["nodes"]] == [version] * len(NODES)
        me.make_database()
        with me.tunnel() as conninfo, psycopg.connect(conninfo) as client:
            assert client.execute("SELECT 1").fetchone() == (1,)

        assert "nothing to do" in me.does("provision").out
        # A host that has lost its release gets it from the cache, even without a package index.
        me.hosts.ssh("wit", "rm /opt/flightmode/current/.complete")
        again = replace(me, environment={**environment, "PIP_NO_INDEX": "1"}).does("provision").out
        assert f"install {version}-" in again
        assert "compil" not in again
