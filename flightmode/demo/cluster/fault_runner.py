"""Makes the drills' faults in a lab, with the protocol and the code of a real host's runner.

    python -m flightmode.demo.cluster.fault_runner FILE

A lab has no systemd, and a kept demo outlives its command.  So this one process serves a socket for
each node, and starts a node's programs again.  It ends when the lab is removed.
"""

import asyncio
import os
import sys
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from flightmode.demo.cluster.config_files import node_user
from flightmode.demo.lab.cleanup_record import MARK, record_for_directory
from flightmode.demo.lab.cpu_priority import raise_cpu_priority
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.lab.spawn import spawn
from flightmode.errors import FaultUnknown, RehearsalFailed
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder, Obstacles
from flightmode.parts.drills.fault import nftables_rules as rules
from flightmode.parts.drills.fault.ledger import FaultLedger
from flightmode.parts.drills.fault.runner import LONGEST_LINE, serve_request
from flightmode.parts.drills.fault.systemd_target import kill_postmaster, run_command
from flightmode.signals import reset_signals
from flightmode.store import codec

_MOST_IN_A_DAY: Final = 1000
_NO_CABLES: Final = "a demo on loopback can't make the fault `link`: it needs root and nftables"


@dataclass(frozen=True, slots=True)
class BootProgram:
    """One of the programs that a node starts at boot."""

    argv: tuple[str, ...]
    log: str
    env: tuple[tuple[str, str], ...] = ()
    first: bool = False
    """Whether it gets CPU priority."""


@dataclass(frozen=True, slots=True)
class LabFaultNode:
    name: str
    socket: str
    rules: str
    programs: tuple[BootProgram, ...]


@dataclass(frozen=True, slots=True)
class LabFaultConfig:
    """The content of the runner's file."""

    scratch: str
    nodes: tuple[LabFaultNode, ...]


class LabTarget:
    """Implements `fault.runner.Target` for one host of a lab."""

    def __init__(self, lab: Lab, node: LabFaultNode) -> None:
        self._lab, self._node = lab, node

    async def find_obstacles(self) -> Obstacles:
        found = {DrillFaultKind.ENTRY: "the demo has no web entry"}
        return found if self._lab.partitions else {**found, DrillFaultKind.LINK: _NO_CABLES}

    async def begin_fault(self, order: FaultOrder) -> None:
        if order.fault is DrillFaultKind.PRIMARY:
            kill_postmaster(self._find_fence_pid())
        elif order.fault is DrillFaultKind.LINK:
            await self._run_nft_script(rules.render_timed_isolation(self._node.rules, order.seconds))
        else:
            try:
                await self._lab.power_off(self._node.name)
            except RehearsalFailed as failure:
                raise FaultUnknown(failure.message) from None

    async def undo_fault(self, order: FaultOrder) -> None:
        if order.fault is DrillFaultKind.LINK:
            await self._run_nft_script(rules.REMOVE)
        elif order.fault is not DrillFaultKind.PRIMARY:
            await self._lab.power_on(self._node.name)
            for each in self._node.programs:
                log, env = Path(each.log), dict(each.env)
                process = await self._lab.spawn(self._node.name, each.argv, log=log, env=env)
                if each.first:
                    raise_cpu_priority(process.pid)

    async def _run_nft_script(self, script: str) -> None:
        await run_command((*self._lab.command_prefix(self._node.name), "nft", "-f", "-"), script)

    def _find_fence_pid(self) -> int:
        """The pid of the process that writes this node's fence.log, or 0."""
        logs = [os.path.realpath(e.log) for e in self._node.programs if e.log.endswith("fence.log")]
        for each in psutil.process_iter(["name"]):
            try:
                output = os.readlink(f"/proc/{each.pid}/fd/2")
            except OSError:
                continue
            if output in logs and each.info["name"] != "postgres":
                return each.pid
        return 0


async def start_runner(nodes: LabFaultConfig, directory: Path) -> None:
    """Start the runner in a new directory, and wait until it listens.  Raises RehearsalFailed."""
    path, log = _write_runner_config(nodes, directory), directory / "runner.log"
    mark = {MARK: f"{record_for_directory(Path(nodes.scratch)).run_id}/fault-runner"}
    runner = await spawn((sys.executable, "-m", __name__, str(path)), log=log, env=mark)
    while not all(map(os.path.exists, (each.socket for each in nodes.nodes))):
        if runner.returncode is not None:
            raise RehearsalFailed(f"the fault runner did not start: {log.read_text()}")
        await asyncio.sleep(0.05)


def _write_runner_config(nodes: LabFaultConfig, directory: Path) -> Path:
    directory.mkdir()
    directory.chmod(0o755)
    path = directory / "nodes.json"
    path.write_bytes(codec.dump(nodes))
    return path


async def _serve_fault_orders(told: LabFaultConfig) -> None:
    record = record_for_directory(Path(told.scratch))
    lab: Lab = LoopbackLab.from_record(record) if record.kind == "loopback" else NamespaceLab.from_record(record)
    servers = []
    for node in told.nodes:
        socket = Path(node.socket)
        socket.with_suffix("").mkdir(mode=0o700)
        ledger = FaultLedger(socket.with_suffix(""), _MOST_IN_A_DAY, time.time)
        answer = partial(serve_request, target=LabTarget(lab, node), ledger=ledger)
        # The socket gets its name only when the steward, and nobody else, may use it.
        draft = socket.with_suffix("") / "new"
        servers.append(await asyncio.start_unix_server(answer, draft, limit=LONGEST_LINE))
        draft.chmod(0o600)
        os.chown(draft, node_user().pw_uid, -1)
        draft.rename(socket)
    await asyncio.gather(*(each.serve_forever() for each in servers))


if __name__ == "__main__":
    reset_signals()
    asyncio.run(_serve_fault_orders(codec.load(LabFaultConfig, Path(sys.argv[1]).read_bytes())))
