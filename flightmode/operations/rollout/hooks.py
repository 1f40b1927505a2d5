"""What an optional part adds to a change of the machines, and the order of those steps."""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar

from flightmode.hooks import load_all_hooks
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.step import HostPlan

Drain = AbstractAsyncContextManager[None]


@dataclass(slots=True)
class Rollout:
    """A change whose hosts have run their own steps.  The parts share it for the rest."""

    cluster_dir: ClusterDir
    planned: Sequence[tuple[DesiredHost, HostPlan]]
    wait_s: float
    report: Report
    lost: Collection[str] = ()
    with_app: bool = True
    """Whether the application may be restarted or removed."""
    replaces_node: bool = False
    despite_findings: bool = False
    """Whether the application gets its new settings without the release check."""
    caught_up: list[str] = field(default_factory=list)
    """The machines that have got the application's release."""
    kept: list[str] = field(default_factory=list)
    """The machines that should stop serving, but to which customers may still come."""


async def _do_nothing(*_: object) -> int:
    return 0


@dataclass(frozen=True, slots=True)
class RolloutHooks:
    """A part's steps.  Every part is asked, because one that flightmode.toml has dropped must still go."""

    PLACE: ClassVar[str] = "rollout"

    drain_machine: Callable[[ClusterDir, str, str, Report], Drain] = lambda *_: nullcontext()
    """Keep customers away from a machine until `end_drain`.  The second text is the command that continues."""
    drain_leaving: Callable[[ClusterDir, Sequence[str], ClusterAccess, Report], Drain] = lambda *_: nullcontext()
    """Keep customers away from machines that leave the cluster."""
    hand_over_node: Callable[[ClusterDir, str, ClusterAccess, Report], Awaitable[object]] = _do_nothing
    """Move the part's data off a node that is being replaced.  The node may be lost."""
    end_drain: Callable[[ClusterDir, str, str, float, Report], Awaitable[object]] = _do_nothing
    """Let customers return, if the machine is still there.  The number is the time to wait."""
    prepare_update: Callable[[ClusterDir, Sequence[HostPlan]], Awaitable[object]] = _do_nothing
    """Start what `update_services` would have to wait for.  It raises nothing, and may be left out."""
    update_services: Callable[[Rollout], Awaitable[int]] = _do_nothing
    """Update what serves customers.  Like the next two, it returns its number of steps."""
    remove_routes: Callable[[Rollout], Awaitable[int]] = _do_nothing
    """Close the ways to machines that no longer serve, or add those machines to `kept`."""
    remove_services: Callable[[Rollout], Awaitable[int]] = _do_nothing
    """Remove what served there, unless the machine is in `kept`."""
    list_next_steps: Callable[[Rollout], Iterable[str]] = lambda _: ()
    """Say what the user must do after `provision`.  The steps of all parts make one numbered list."""
    raise_if_unfinished: Callable[[Rollout], None] = lambda _: None
    """Fail the command at its very end, if something is left."""
    list_machine_dirs: Callable[[Path, str], Iterable[Path]] = lambda *_: ()
    """Return a machine's folders in the operator's directory.  They go when it has left."""


async def finish_rollout(rollout: Rollout) -> int:
    """Run the parts' steps, and return their number.

    This order spares customers: the new machines serve before the way to the old ones closes, and
    that closes before the old ones stop.
    """
    parts, steps = load_all_hooks(RolloutHooks), 0
    for part in parts:
        steps += await part.update_services(rollout)
    for part in parts:
        steps += await part.remove_routes(rollout)
    for part in parts:
        steps += await part.remove_services(rollout)
    return steps


def raise_if_unfinished(rollout: Rollout) -> None:
    """Raise a part's error if it has left something, like EntryUnfinished."""
    for part in load_all_hooks(RolloutHooks):
        part.raise_if_unfinished(rollout)


async def end_drains(cluster_dir: ClusterDir, machine: str, *, again: str, wait_s: float, report: Report) -> None:
    """End the drains that an operation has made of this machine.  Raises EntryUnfinished."""
    for part in load_all_hooks(RolloutHooks):
        await part.end_drain(cluster_dir, machine, again, wait_s, report)


@asynccontextmanager
async def drain_leaving(
    cluster_dir: ClusterDir, machines: Sequence[str], access: ClusterAccess, report: Report
) -> AsyncIterator[None]:
    """Drain these machines until `end_drains`.  Raises RequestRefused if customers need them."""
    async with AsyncExitStack() as stack:
        for part in load_all_hooks(RolloutHooks):
            await stack.enter_async_context(part.drain_leaving(cluster_dir, machines, access, report))
        yield
