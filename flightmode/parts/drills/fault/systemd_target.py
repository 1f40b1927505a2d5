"""Makes the faults on a provisioned host, with systemctl and nft."""

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from flightmode import process
from flightmode.errors import FaultRefused, FaultUnknown
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder, Obstacles
from flightmode.parts.drills.fault.nftables_rules import render_timed_isolation

_FENCE: Final = "flightmode-fence.service"
_WITHIN_S: Final = 15.0
_WATCHDOG: Final = "its fence uses a watchdog, which would reset the whole machine"

Run = Callable[[Sequence[str], str], Awaitable[str]]
"""Runs a command with that input, and returns its output.  Raises OSError."""


@dataclass(frozen=True, slots=True)
class FaultScope:
    """What the runner may touch.  Its unit says so, and never the caller."""

    faults: frozenset[DrillFaultKind]
    units: tuple[str, ...]
    """The units that die, in this order."""
    rules: Path | None
    """The file with `rules.render_isolation_rules`.  None: the network is left alone."""
    marker: Path
    """While this file exists, the unit's ExecStopPost undoes the fault."""


async def run_command(argv: Sequence[str], given: str) -> str:
    """Implements `Run`."""
    path = {"PATH": os.environ.get("PATH", "/usr/sbin:/usr/bin")}
    try:
        ended = await process.run_program(argv, path, within_s=_WITHIN_S, given=given.encode())
    except TimeoutError:
        raise OSError(f"`{' '.join(argv)}` did not end in {_WITHIN_S:g} s") from None
    if ended.status != 0:
        raise OSError(f"`{' '.join(argv)}` says: {ended.complaint.strip()}")
    return ended.output


class SystemdTarget:
    """Implements `runner.Target`."""

    def __init__(self, scope: FaultScope, run: Run = run_command) -> None:
        self._scope, self._run = scope, run

    async def find_obstacles(self) -> Obstacles:
        scope = self._scope
        found: dict[DrillFaultKind, str] = {}
        if _FENCE in scope.units and (why := await self._find_fence_kill_obstacle()):
            found = dict.fromkeys((DrillFaultKind.HOST, DrillFaultKind.STANDBY), why)
        if scope.rules is not None:
            try:
                rules = render_timed_isolation(scope.rules.read_text(), 1)
                await self._run(("nft", "--check", "-f", "-"), rules)
            except OSError as failure:
                why = f"its firewall can't cut it off: {failure}"
                found |= dict.fromkeys(set(DrillFaultKind) - {DrillFaultKind.PRIMARY}, why)
        others = set(DrillFaultKind) - scope.faults
        return found | {each: f"it has no role with the fault `{each}`" for each in others}

    async def begin_fault(self, order: FaultOrder) -> None:
        scope = self._scope
        if order.fault is DrillFaultKind.PRIMARY:
            kill_postmaster(await self._fence_pid())
            return
        scope.marker.touch()
        # The network goes first: a dying process sends a FIN, but a machine without power does not.
        if scope.rules is not None:
            rules = render_timed_isolation(scope.rules.read_text(), order.seconds)
            await self._run(("nft", "-f", "-"), rules)
        if order.fault is not DrillFaultKind.LINK:
            # This may fail for a unit that does not run.  The stop then decides.
            with suppress(OSError):
                await self._run(("systemctl", "kill", "--signal=KILL", *scope.units), "")
            await self._run(("systemctl", "stop", *scope.units), "")

    async def undo_fault(self, order: FaultOrder) -> None:
        """Leave it to the unit's ExecStopPost, so that a killed runner takes the same way back."""

    async def _fence_pid(self) -> int:
        """Return 0 if no fence runs."""
        asked = ("systemctl", "show", "--property=MainPID", "--value", _FENCE)
        return int(await self._run(asked, ""))

    async def _find_fence_kill_obstacle(self) -> str:
        """Look at the running fence, because no setting tells whether it has found a device."""
        try:
            pid = await self._fence_pid()
            words = psutil.Process(pid).cmdline() if pid else []
        except (OSError, psutil.Error) as failure:
            return f"it can't see whether its fence uses a watchdog: {failure}"
        if not words:
            return "its fence does not run"
        return _WATCHDOG if "--watchdog" in words else ""


def kill_postmaster(fence_pid: int) -> None:
    """Send SIGKILL to the fence's PostgreSQL.  Raises FaultRefused and FaultUnknown.

    It does not read postmaster.pid: the caller could write any pid into that file.
    """
    try:
        children = psutil.Process(fence_pid).children() if fence_pid else []
        servers = [each for each in children if each.name() == "postgres"]
        if len(servers) != 1:
            raise FaultRefused("its PostgreSQL does not run")
        servers[0].kill()
    except psutil.NoSuchProcess:
        raise FaultRefused("its PostgreSQL does not run") from None
    except psutil.AccessDenied:
        raise FaultUnknown("it may not kill PostgreSQL") from None
