"""What podman and slirp4netns are asked to allow.  Scripts stand in for them, and write down their arguments.

tests/integration/test_run_image.py has the real programs.
"""

import os
import signal
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from flightmode.model.app.app_paths import PRODUCTION
from flightmode.parts.app.machines import run_image
from flightmode.parts.app.machines.image_access import start_containers_unit
from flightmode.remote.system_python import SYSTEM_PYTHON
from tests.unit.parts.app.machines.scratch import Scratch
from tests.wait import until_blocking

FOLDER = Path(run_image.__file__).parent
NOTE_ARGUMENTS = '#!/bin/bash\necho "$*" >> "$0.calls"\n'
RUN_CONTAINER = """import os, pathlib, sys, run_image
run_image._TIED = ()
run_image._SCRATCH = pathlib.Path(sys.argv[1])
release = run_image._SCRATCH / "releases/a"
sys.exit(run_image.run_container(sys.argv[2], ["work"], release, "shop", {"PATH": os.environ["PATH"]}))
"""
RUN_IN_NETWORK = """import os, run_in_network
run_in_network._Network._create = lambda _: "/proc/self"
run_in_network._SLIRP = (os.environ["MACHINE"] + "/bin/slirp4netns", *run_in_network._SLIRP[1:])
run_in_network.main()
"""


def read_calls(machine: Scratch, program: str) -> list[list[str]]:
    return [line.split() for line in (machine.home / f"bin/{program}.calls").read_text().splitlines()]


def list_podman_calls(home: Path, mode: str) -> list[list[str]]:
    machine = Scratch(home)
    machine.program("bin/podman", NOTE_ARGUMENTS)
    for name, text in (("images/a", '{"env": ["MODE=live"]}'), (f"releases/a/{run_image.SHELL_FILE}", "/bin/sh")):
        (home / name).parent.mkdir(parents=True)
        (home / name).write_text(text)
    arguments = [SYSTEM_PYTHON, "-BSc", RUN_CONTAINER, str(home), mode]
    subprocess.run(arguments, env={**machine.environment, "TOKEN": "hush"}, cwd=FOLDER, check=True)
    return read_calls(machine, "podman")


@pytest.mark.parametrize("mode", ["command", "migrate", "words", "check"])
def test_a_container_gains_no_rights_and_contacts_no_registry(tmp_path: Path, mode: str) -> None:
    (run,) = list_podman_calls(tmp_path, mode)
    assert {"--security-opt=no-new-privileges", "--pull=never"} <= {*run}
    assert not [word for word in run if word.startswith(("--cap-add", "--privileged"))]


def test_a_build_sees_no_home_and_commits_no_secret(tmp_path: Path) -> None:
    run, commit, _ = list_podman_calls(tmp_path, "build")
    assert [word for word in run if word.startswith("--volume=")] == [f"--volume={tmp_path}/shared:/run/flightmode"]
    assert ("--change=ENV TOKEN= " in " ".join(commit), "MODE=" in commit) == (True, False)


def accepts(address: str, port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((address, port)) == 0


def test_a_network_of_its_own_opens_nothing_more_of_the_machine(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    machine.program("bin/podman", f"{NOTE_ARGUMENTS}echo started; exec cat")
    report_ready = 'for word; do [[ $word != --ready-fd=* ]] || echo >&"${word#*=}"; done'
    machine.program("bin/slirp4netns", f"{NOTE_ARGUMENTS}{report_ready}; exec /bin/cat")
    with socket.create_server(("127.0.0.1", 0)) as web_server, socket.socket() as reserved:
        # The relay can bind this port too, but no other test is given it.
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        site_port = reserved.getsockname()[1]
        ports = [str(site_port), str(web_server.getsockname()[1])]
        arguments = [SYSTEM_PYTHON, "-BSc", RUN_IN_NETWORK, *ports, "", "podman", "run", "image"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(arguments, env=machine.environment, cwd=FOLDER, process_group=0, **pipes) as relay:
            try:
                assert relay.stdout.readline() == b"started\n"
                until_blocking(lambda: accepts("127.0.0.1", site_port), "the site's port is open")
                assert not accepts("127.0.0.2", site_port)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(relay.pid, signal.SIGKILL)
    assert {"--disable-host-loopback", "--enable-sandbox", "--enable-seccomp"} <= {
        *read_calls(machine, "slirp4netns")[0]
    }
    assert "--cap-drop=NET_RAW" in read_calls(machine, "podman")[0]


@pytest.mark.parametrize("is_covered", [True, False])
def test_containers_are_prepared_only_if_the_firewall_covers_their_users(tmp_path: Path, is_covered: bool) -> None:
    machine = Scratch(tmp_path)
    machine.program("bin/nft", f"#!/bin/sh\necho meta skuid {PRODUCTION.container_ids if is_covered else 999}")
    machine.program("bin/systemctl", NOTE_ARGUMENTS)
    ran = machine.sh(f"set -e\n{start_containers_unit(PRODUCTION)}")
    assert (ran.status == 0, (tmp_path / "bin/systemctl.calls").exists()) == (is_covered, is_covered)
