"""What the runner does on a host, with the command line of the real units."""

import asyncio
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.daemon.fault_runner import parse_scope_args
from flightmode.errors import FaultRefused
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder
from flightmode.parts.drills.fault.systemd_target import SystemdTarget, kill_postmaster
from flightmode.provision.desired.desired_state import WAL_UNITS

GOLDEN = Path(__file__).parents[3] / "provision" / "golden"
UNITS = {
    "database": "bare/ams/etc/systemd/system/flightmode-fault@.service",
    "witness": "bare/wit/etc/systemd/system/flightmode-fault@.service",
    "entry": "entry/web/etc/systemd/system/flightmode-fault-entry@.service",
}


def command(role: str, key: str) -> list[str]:
    lines = (GOLDEN / UNITS[role]).read_text().splitlines()
    (line,) = (each.removeprefix(f"{key}=") for each in lines if each.startswith(f"{key}="))
    return shlex.split(line.replace("$$", "$"))


class Host:
    """Notes each command, and whether the way back was armed by then."""

    def __init__(self, role: str, home: Path, failing: str = "-", fence: int = 0) -> None:
        scope = parse_scope_args(command(role, "ExecStart")[7:])
        (home / "rules").write_text("RULES\n")
        rules = scope.rules and home / "rules"
        self.scope = replace(scope, rules=rules, marker=home / "on")
        self.target, self.failing = SystemdTarget(self.scope, self.run), failing
        self.fence = fence
        self.ran: list[tuple[str, str, bool]] = []

    async def run(self, argv: Sequence[str], given: str) -> str:
        self.ran.append((" ".join(argv), given, self.scope.marker.exists()))
        if self.failing in argv:
            raise OSError("it fails")
        return f"{self.fence}\n"


CUT = (
    "nft -f -",
    "RULES\nadd element inet flightmode_fault cut { tcp timeout 20s, udp timeout 20s }\n",
    True,
)


def dying(*names: str) -> list[tuple[str, str, bool]]:
    units = " ".join(f"flightmode-{each}.service" for each in names)
    return [(f"systemctl {verb} {units}", "", True) for verb in ("kill --signal=KILL", "stop")]


NODE = ("steward", "agent-stand-in", "agent")


@pytest.mark.parametrize(
    ("role", "fault", "expected"),
    [
        ("database", DrillFaultKind.LINK, [CUT]),
        ("database", DrillFaultKind.HOST, [CUT, *dying(*NODE, "fence", "etcd", "wal-*")]),
        ("database", DrillFaultKind.STANDBY, [CUT, *dying(*NODE, "fence", "etcd", "wal-*")]),
        ("witness", DrillFaultKind.WITNESS, [CUT, *dying(*NODE, "etcd", "wal-*")]),
        ("entry", DrillFaultKind.ENTRY, dying("haproxy", "scheduler")),
    ],
)
async def test_a_fault_arms_its_way_back_and_cuts_before_it_kills(
    tmp_path: Path, role: str, fault: DrillFaultKind, expected: object
) -> None:
    host = Host(role, tmp_path, failing="kill")
    await host.target.begin_fault(FaultOrder(fault, "a", 20))
    await host.target.undo_fault(FaultOrder(fault, "a", 20))
    assert host.ran == expected
    assert host.scope.marker.exists()


@pytest.mark.parametrize(
    ("role", "failing", "fence", "possible"),
    [
        ("database", "-x", "--node ams", {"primary", "host", "link", "standby"}),
        ("database", "-x", "--watchdog /dev/watchdog", {"primary", "link"}),
        ("database", "-x", "", {"primary", "link"}),
        ("database", "show", "--node ams", {"primary", "link"}),
        ("database", "--check", "--node ams", {"primary"}),
        ("witness", "-x", "", {"witness"}),
        ("entry", "--check", "", {"entry"}),
    ],
)
def test_a_host_offers_only_the_faults_of_its_role_that_it_can_undo(
    tmp_path: Path, role: str, failing: str, fence: str, possible: set[str]
) -> None:
    argv = ["sh", "-c", "echo up; read line", *fence.split()]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as running:
        assert running.stdout.readline() == b"up\n"
        host = Host(role, tmp_path, failing, running.pid if fence else 0)
        assert set(DrillFaultKind) - set(asyncio.run(host.target.find_obstacles())) == possible
    assert all(each.startswith(("nft --check", "systemctl show")) for each, _, _ in host.ran)


@pytest.mark.parametrize("role", UNITS)
def test_the_way_back_starts_all_that_died_but_only_after_a_fault(tmp_path: Path, role: str) -> None:
    *shell, script, named = command(role, "ExecStopPost")
    scope, marker = parse_scope_args(command(role, "ExecStart")[7:]), tmp_path / "on"
    assert named == str(scope.marker)
    # Even if nft fails, the units must start.
    script = script.replace("/usr/sbin/nft", "! echo nft").replace("systemctl", "echo")
    argv = [*shell, script, str(marker)]
    assert subprocess.check_output(argv, text=True) == ""
    marker.touch()
    said = subprocess.check_output(argv, text=True)
    died = {unit for each in scope.units for unit in (WAL_UNITS if each == "flightmode-wal-*.service" else [each])}
    assert {*said.split()} >= {each for each in died if "stand-in" not in each}
    assert "stand-in" not in said
    assert ("delete table inet flightmode_fault" in said) is (scope.rules is not None)
    assert not marker.exists()


def test_only_the_postgres_below_the_fence_is_killed(tmp_path: Path) -> None:
    (tmp_path / "postgres").symlink_to(str(shutil.which("cat")))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        for fence in (0, other.pid):
            with pytest.raises(FaultRefused, match="does not run"):
                kill_postmaster(fence)
        assert other.poll() is None
    script = f"exec 3<&0; {tmp_path}/postgres <&3 & wait $!"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["sh", "-c", script], bufsize=0, **pipes) as fence:
        fence.stdin.write(b"up\n")
        assert fence.stdout.readline() == b"up\n"
        kill_postmaster(fence.pid)
        assert fence.wait() == 128 + 9
