"""Tests the command that installs a release, with a real shell and a fake Python and pip."""

import io
import os
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from flightmode.model.hosts.host_process_releases import CURRENT, RELEASES
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.release.binaries_and_platforms import tar
from flightmode.provision.release.install import LOCK, unpack_command
from flightmode.provision.release.interpreter import ARCHIVE
from tests.unit.provision.plan_setup import RELEASE, want
from tests.wait import WAIT_S

pytestmark = pytest.mark.slow

PYTHON = """#!/bin/sh
# It compiles its library and makes an environment, and inside of one it imports what is there.
if [ "$3" = compileall ]; then
    [ "$LACKS" != bytecode ]
elif [ "$3" = venv ]; then
    mkdir -p "$4/bin"
    ln -s "$0" "$4/bin/python3"
    cp "$HERE/pip" "$4/bin/pip"
else
    # Without -I it would also import what is where it is called.
    [ "$1" = -I ] && [ -e "$(dirname "$0")/../flightmode" ] && [ "$3" != "import $LACKS" ]
fi
"""
PIP = """#!/bin/sh
echo "$(readlink "$HERE/opt/current")" >> "$HERE/installs"
sleep "${SLOW:-0}"
while [ "$1" != --find-links ]; do shift; done
ls "$2/a.whl" >/dev/null || exit 1
[ -z "$CUT" ] || exit 1
echo code > "$(dirname "$0")/../flightmode"
for name in fence wal scheduler; do
    [ "$LACKS" = $name ] || ln -s /bin/true "$(dirname "$0")/flightmode-$name"
done
"""
SYNC = """#!/bin/sh
[ "$1" != -f ] || shift
echo "$1: $(ls -A "$1" | tr '\\n' ' ')" >> "$HERE/synced"
"""


class Host:
    def __init__(self, here: Path) -> None:
        self.cluster_dir, self.opt = here, here / "opt"
        (here / "programs").mkdir()
        for name, text in (("pip", PIP), ("programs/sync", SYNC)):
            (here / name).write_text(text)
            (here / name).chmod(0o755)

    def local(self, command: str) -> str:
        for theirs, ours in (
            (LOCK, f"{self.cluster_dir}/lock"),
            ("/usr/local/bin/flightmode", f"{self.cluster_dir}/flightmode"),
            (RELEASES, str(self.opt)),
            ("set -- /var/lib", f"set -- {self.cluster_dir}"),
        ):
            command = command.replace(theirs, ours)
        return command

    def begins(self, release: str = RELEASE, **environment: str) -> subprocess.Popen[bytes]:
        path = f"{self.cluster_dir}/programs:{os.environ['PATH']}"
        told = {"PATH": path, "HERE": str(self.cluster_dir), **environment}
        argv = ["sh", "-c", self.local(unpack_command(release))]
        return subprocess.Popen(argv, stdin=subprocess.PIPE, stderr=subprocess.PIPE, env=told)

    def installs(self, release: str = RELEASE, **environment: str) -> int:
        run = self.begins(release, **environment)
        run.communicate(wheels(), timeout=WAIT_S)
        return run.returncode

    @property
    def current(self) -> str:
        return os.readlink(self.opt / "current").removeprefix(f"{self.opt}/")

    @property
    def runs_of_pip(self) -> int:
        return len((self.cluster_dir / "installs").read_text().splitlines())

    def looked(self) -> HostFacts:
        text = self.local(render_facts_script(want("web")))
        done = subprocess.run(["sh", "-c", text], capture_output=True, text=True, check=False)
        facts = parse_facts(done.stdout)
        assert facts is not None, done.stderr
        return facts


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def wheels() -> bytes:
    """Return an archive larger than a pipe's buffer, so the sender blocks unless it is read."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        info = tarfile.TarInfo("python/bin/python3")
        info.size, info.mode, info.uid = len(PYTHON), 0o777, 4321
        archive.addfile(info, io.BytesIO(PYTHON.encode()))
    return tar({"a.whl": bytes(1 << 20), ARCHIVE: buffer.getvalue()})


def test_a_release_is_current_when_it_is_whole_and_on_the_disk(host: Host) -> None:
    assert host.installs() == 0
    assert host.current == RELEASE
    assert host.looked().release == RELEASE
    assert (host.cluster_dir / "flightmode").is_symlink()
    assert list(host.opt.glob(".coming.*")) == []
    before, mark, marked, command, link, renamed = (host.cluster_dir / "synced").read_text().splitlines()
    flushed = [each.partition(":")[0] for each in (mark, command, link)]
    assert flushed == [f"{host.opt}/{RELEASE}/.complete~", "/usr/local/bin", f"{host.opt}/.next"]
    assert before == f"{host.opt}/{RELEASE}: bin flightmode python "
    assert marked == f"{host.opt}/{RELEASE}: .complete bin flightmode python "
    assert renamed.endswith(f" {RELEASE} current "), renamed


@pytest.mark.parametrize("part", ["bytecode", "flightmode._native", "fence", "wal", "scheduler"])
def test_a_release_with_a_part_that_does_not_run_is_never_current(host: Host, part: str) -> None:
    assert host.installs("before") == 0
    assert host.installs(LACKS=part) != 0
    assert host.current == "before"


def test_a_release_has_its_own_python_which_only_the_installer_can_write(host: Host) -> None:
    assert host.installs() == 0
    python = (host.opt / "current/bin/python3").resolve()
    assert python == host.opt / RELEASE / "python/bin/python3"
    assert (python.stat().st_mode & 0o7777, python.stat().st_uid) == (0o755, os.getuid())


def test_the_python_of_an_interrupted_installation_is_removed_by_the_next_release(host: Host) -> None:
    assert host.installs("interrupted", LACKS="bytecode") != 0
    assert (host.opt / "interrupted/python").exists()
    assert host.installs() == 0
    assert sorted(path.name for path in host.opt.iterdir()) == [RELEASE, "current"]


def test_one_that_is_there_is_left_alone_by_whoever_comes_again(host: Host) -> None:
    host.installs()
    before = (host.opt / RELEASE).stat()
    assert host.installs() == 0
    assert host.runs_of_pip == 1
    assert (host.opt / RELEASE).stat() == before


def test_one_that_was_cut_off_is_no_release_and_the_next_run_makes_it(host: Host) -> None:
    host.installs("0.0.9-old")
    assert host.installs(CUT="1") != 0
    assert host.current == "0.0.9-old"
    assert host.looked().release == "0.0.9-old"
    assert host.installs() == 0
    assert host.looked().release == RELEASE


@pytest.mark.parametrize("damage", [".complete", "flightmode", "python/bin/python3"])
def test_a_current_one_that_is_not_whole_is_made_anew_beside_what_may_run(host: Host, damage: str) -> None:
    host.installs()
    (host.opt / RELEASE / damage).unlink()
    left = sorted(path.name for path in (host.opt / RELEASE).iterdir())
    if damage == ".complete":
        assert host.looked().release == ""
    assert host.installs() == 0
    assert host.current == f"{RELEASE}.again"
    assert host.looked().release == RELEASE
    assert sorted(path.name for path in (host.opt / RELEASE).iterdir()) == left
    # The next repair returns to the first name, so a release never has more than two directories.
    (host.opt / f"{RELEASE}.again" / damage).unlink()
    assert host.installs() == 0
    assert host.current == RELEASE
    assert host.installs() == 0
    assert host.runs_of_pip == 3


def test_wheels_that_do_not_come_whole_are_told_of_and_keep_nobody_waiting(host: Host) -> None:
    slow = host.begins()
    assert slow.stdin is not None
    slow.stdin.write(wheels()[:2000])
    slow.stdin.flush()
    assert host.installs() == 0, "the other has no lock before all is there"
    _, said = slow.communicate(timeout=WAIT_S)
    assert slow.returncode == 1
    assert b"the wheels did not arrive complete" in said
    assert list(host.opt.glob(".coming.*")) == []


def test_two_at_once_install_it_once(host: Host) -> None:
    with ThreadPoolExecutor(2) as both:
        ended = list(both.map(lambda _: host.installs(SLOW="0.3"), range(2)))
    assert ended == [0, 0]
    assert host.runs_of_pip == 1
    assert host.looked().release == RELEASE


def test_the_way_back_to_a_whole_release_makes_nothing_anew(host: Host) -> None:
    host.installs("0.0.9-old")
    host.installs()
    assert host.installs("0.0.9-old") == 0
    assert host.current == "0.0.9-old"
    assert host.runs_of_pip == 2


def test_a_fence_of_a_release_that_was_made_anew_is_of_that_release() -> None:
    facts = parse_facts(f"fence {RELEASES}/{RELEASE}.again/bin/flightmode-fence\nend\n")
    assert facts is not None
    assert facts.fence == RELEASE
    assert f"readlink {CURRENT}" in render_facts_script(want("web"))


def test_of_many_upgrades_the_last_two_stay_and_what_still_runs(host: Host) -> None:
    """A fence keeps running its old release until it restarts."""
    host.installs("0.1-first")
    fence = [f"{host.opt}/0.1-first/bin/flightmode-fence", "60"]
    with subprocess.Popen(fence, executable="/usr/bin/sleep") as running:
        for release in ("0.2-second", "0.3-third", "0.4-fourth"):
            assert host.installs(release) == 0
        kept = sorted(path.name for path in host.opt.iterdir())
        running.kill()
    assert kept == ["0.1-first", "0.3-third", "0.4-fourth", "current"]
    assert host.installs("0.3-third") == 0
    assert sorted(path.name for path in host.opt.iterdir()) == kept[1:]
