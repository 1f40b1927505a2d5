"""Chooses the node for a `restore`, `changes` or `undo` that is typed on the operator's machine."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from flightmode.errors import FlightmodeError, HostUnreachable, NodeUnreachable, RequestWrong
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import fetch_freshest_status
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.remote.detached_command import CommandSlot, DetachedCommand
from flightmode.remote.ssh import SshHost
from flightmode.shell_template import sh

_WITHOUT_PRIMARY: Final = "`flightmode restore` without --table and --in-place needs no primary."


class NodeNeed(Enum):
    """Which node a command needs."""

    PRIMARY = auto()
    LEADER = auto()
    """The node that etcd names, although its PostgreSQL is down."""
    COPY = auto()
    """The node that has a restored copy."""
    ANY = auto()


@dataclass(frozen=True, slots=True)
class ReachedNode:
    """A database node that answers over SSH."""

    name: str
    slot: CommandSlot
    command: DetachedCommand | None
    clock_offset_s: float
    """Its wall clock minus our monotonic one.  Its clock stamps the commits, and ours may be wrong."""
    has_copy: bool


@dataclass(frozen=True, slots=True)
class NodeSurvey:
    """What the database nodes and the cluster have answered."""

    reached: Mapping[str, ReachedNode]
    failures: Mapping[str, FlightmodeError]
    status: Status | None

    def choose(self, need: NodeNeed, named: str | None) -> ReachedNode:
        """Return the node for a new command.  Raises NodeUnreachable, RequestWrong, or that node's SSH error."""
        name = named or self._choose_name(need)
        if name in self.reached:
            return self.reached[name]
        failure = self.failures[name]
        if need is NodeNeed.PRIMARY and self.reached and named is None:
            text = f"this command needs the primary, but {failure.message}\n{_WITHOUT_PRIMARY}"
            raise type(failure)(text, hint=failure.hint_text)
        raise failure

    def _choose_name(self, need: NodeNeed) -> str:
        status = self.status
        primary = None if status is None else status.writes
        leader = primary or (status.state.leader if status is not None and status.state is not None else "")
        if not self.reached:
            return leader if leader in self.failures else next(iter(self.failures))
        if need is NodeNeed.PRIMARY:
            if primary is None:
                raise _build_no_primary_error(status)
            return primary
        if need is NodeNeed.LEADER:
            if not leader:
                raise RequestWrong(f"the cluster names no leader: {_offer_nodes([*self.reached])}")
            return leader
        if need is NodeNeed.COPY:
            holders = [name for name, each in self.reached.items() if each.has_copy]
            if holders[1:]:
                raise RequestWrong(f"several nodes have a restored copy: {_offer_nodes(holders)}")
            # A silent node may have the copy, so "there is none" could be wrong.
            return next(iter([*holders, *self.failures, *self.reached]))
        return leader if leader in self.reached else next(iter(self.reached))


def _offer_nodes(names: Sequence[str]) -> str:
    return f"add --node {' or --node '.join(names)}"


def _build_no_primary_error(status: Status | None) -> NodeUnreachable:
    why = "no agent answers. If PostgreSQL still takes writes, name its node with --node"
    text = f"this command needs the primary, and there is none now: {why if status is None else status.route}"
    return NodeUnreachable(f"{text}\n{_WITHOUT_PRIMARY}", hint="flightmode status")


async def survey_nodes(cluster_dir: ClusterDir, named: str | None, directory: str, stack: AsyncExitStack) -> NodeSurvey:
    """Ask all database nodes at once what their slot in `directory` holds.  Raises RequestWrong, NodeUnnamed.

    All are asked, because the primary may have changed since an earlier command began.
    """
    names = [name for name, each in cluster_dir.config.nodes.items() if each.kind == "database"]
    if named is not None and cluster_dir.require_node(named) not in names:
        raise RequestWrong(f"{named} has no database: {_offer_nodes(names)}")
    failures = dict[str, FlightmodeError]()

    async def reach(name: str) -> ReachedNode | None:
        try:
            host = await SshHost.connect(name, cluster_dir.host_of(name), ssh_login_of(cluster_dir, name))
            stack.push_async_callback(host.close)
            locations = cluster_dir.node_locations(name)
            rooms = (locations.restored_dir, locations.restoring_dir)
            copy = await host.run(" || ".join(sh(t"test -e {room}") for room in rooms))
            slot = CommandSlot(host, directory)
            state = await slot.inspect()
        except FlightmodeError as failure:
            if failure.hint_text == HostUnreachable.hint:
                failure.hint_text = "flightmode status"
            failures[name] = failure
            return None
        return ReachedNode(name, slot, state.command, state.wall_s - time.monotonic(), copy.status == 0)

    status, nodes = await asyncio.gather(_fetch_status(cluster_dir), asyncio.gather(*map(reach, names)))
    return NodeSurvey({each.name: each for each in nodes if each is not None}, failures, status)


async def _fetch_status(cluster_dir: ClusterDir) -> Status | None:
    """Return None if no agent tells it.  A restore needs only SSH."""
    try:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            return (await fetch_freshest_status(cluster)).status
    except FlightmodeError:
        return None
