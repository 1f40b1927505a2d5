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

from flightmode.demo.cluster.files import node_user
from flightmode.demo.lab.cpu_priority import prefer
from flightmode.demo.lab.loopback import LoopbackLab
from flightmode.demo.lab.namespaces import NamespaceLab
from flightmode.demo.lab.port import Lab
from flightmode.demo.lab.run_record import MARK, record_in
from flightmode.demo.lab.spawn import spawn
from flightmode.errors import FaultUnknown, RehearsalFailed
from flightmode.model.fault import Fault, FaultOrder, Obstacles
from flightmode.parts.drills.fault import rules
from flightmode.parts.drills.fault.ledger import Ledger
from flightmode.parts.drills.fault.runner import LONGEST_LINE, serve
from flightmode.parts.drills.fault.systemd import kill_postmaster, run_command
from flightmode.signals import reset_signals
from flightmode.store import codec

_MOST_IN_A_DAY: Final = 1000
_NO_CABLES: Final = "a demo on loopback can't make the fault `link`: it needs root and nftables"


@dataclass(frozen=True, slots=True)
class Program:
    """One of the programs that a node starts at boot."""

    argv: tuple[str, ...]
    log: str
    env: tuple[tuple[str, str], ...] = ()
    first: bool = False
    """Whether it gets CPU priority."""


@dataclass(frozen=True, slots=True)
class Node:
    name: str
    socket: str
    rules: str
    programs: tuple[Program, ...]


@dataclass(frozen=True, slots=True)
class Nodes:
    """The content of the runner's file."""

    scratch: str
    nodes: tuple[Node, ...]


class LabTarget:
    """Implements `fault.runner.Target` for one host of a lab."""

    def __init__(self, lab: Lab, node: Node) -> None:
        self._lab, self._node = lab, node

    async def obstacles(self) -> Obstacles:
        found = {Fault.ENTRY: "the demo has no web entry"}
        return found if self._lab.partitions else {**found, Fault.LINK: _NO_CABLES}

    async def begin(self, order: FaultOrder) -> None:
        if order.fault is Fault.PRIMARY:
            kill_postmaster(self._fence())
        elif order.fault is Fault.LINK:
            await self._nft(rules.switched_on(self._node.rules, order.seconds))
        else:
            try:
                await self._lab.power_loss(self._node.name)
            except RehearsalFailed as failure:
                raise FaultUnknown(failure.message) from None

    async def undo(self, order: FaultOrder) -> None:
        if order.fault is Fault.LINK:
            await self._nft(rules.REMOVE)
        elif order.fault is not Fault.PRIMARY:
            await self._lab.power_on(self._node.name)
            for each in self._node.programs:
                log, env = Path(each.log), dict(each.env)
                process = await self._lab.spawn(self._node.name, each.argv, log=log, env=env)
                if each.first:
                    prefer(process.pid)

    async def _nft(self, script: str) -> None:
        await run_command((*self._lab.prefix(self._node.name), "nft", "-f", "-"), script)

    def _fence(self) -> int:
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


async def start_runner(nodes: Nodes, directory: Path) -> None:
    """Start the runner in a new directory, and wait until it listens.  Raises RehearsalFailed."""
    path, log = _written(nodes, directory), directory / "runner.log"
    mark = {MARK: f"{record_in(Path(nodes.scratch)).run_id}/fault-runner"}
    runner = await spawn((sys.executable, "-m", __name__, str(path)), log=log, env=mark)
    while not all(map(os.path.exists, (each.socket for each in nodes.nodes))):
        if runner.returncode is not None:
            raise RehearsalFailed(f"the fault runner did not start: {log.read_text()}")
        await asyncio.sleep(0.05)


def _written(nodes: Nodes, directory: Path) -> Path:
    directory.mkdir()
    directory.chmod(0o755)
    path = directory / "nodes.json"
    path.write_bytes(codec.dump(nodes))
    return path


async def _serve(told: Nodes) -> None:
    record = record_in(Path(told.scratch))
    lab: Lab = LoopbackLab.of(record) if record.kind == "loopback" else NamespaceLab.of(record)
    servers = []
    for node in told.nodes:
        socket = Path(node.socket)
        socket.with_suffix("").mkdir(mode=0o700)
        ledger = Ledger(socket.with_suffix(""), _MOST_IN_A_DAY, time.time)
        answer = partial(serve, target=LabTarget(lab, node), ledger=ledger)
        # The socket gets its name only when the steward, and nobody else, may use it.
        draft = socket.with_suffix("") / "new"
        servers.append(await asyncio.start_unix_server(answer, draft, limit=LONGEST_LINE))
        draft.chmod(0o600)
        os.chown(draft, node_user().pw_uid, -1)
        draft.rename(socket)
    await asyncio.gather(*(each.serve_forever() for each in servers))


if __name__ == "__main__":
    reset_signals()
    asyncio.run(_serve(codec.load(Nodes, Path(sys.argv[1]).read_bytes())))
