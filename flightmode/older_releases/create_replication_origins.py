"""The leader's duty `origins`: prepares the cluster for proxies of 0.2.0 and older, which mark each commit."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from typing import Final

import structlog
from structlog.typing import FilteringBoundLogger

from flightmode.errors import PostgresError
from flightmode.model.cluster.member import NodeKind
from flightmode.model.postgres.replication_origins import (
    ORIGINS,
    ORIGINS_DUTY,
    OriginCapacity,
    OriginsReport,
    origin_creation_obstacles,
    servers_without_commit_ts,
)
from flightmode.postgres.replication_origins import ReplicationOrigins
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.origins")

EVERY_S: Final = 4.0
"""Less than the steward's tick, so that it runs at each one."""
_ASKS_EVERY: Final = 12
"""Once the origins exist, the nodes are asked for their settings in one of so many rounds."""


class OriginsDuty:
    """Creates the origins once that is safe, and then their functions in each database."""

    def __init__(
        self,
        server: ReplicationOrigins,
        room: Callable[[str], Awaitable[OriginCapacity]] | None = None,
        log: FilteringBoundLogger = _log,
    ) -> None:
        """`room` asks a node's server.  By default, `server` does that over the network."""
        self._server, self._room, self._log = server, room or server.read_node_capacity, log
        self._done: set[int] = set()
        """The keys of the databases that are up to date."""
        self._started = ""
        """A server that has restarted may have been rewound or restored, and may lack them."""
        self._told: tuple[str, ...] = ()
        self._rounds, self._untracked = 0, list[str]()

    async def work(self, context: DutyContext) -> None:
        """Run one round, and report what is in the way.  Raises PostgresError, StoreError."""
        members = (each.name for each in context.members if each.kind is NodeKind.DATABASE)
        try:
            left = await self.ensure_origins(members)
        except PostgresError as failure:
            await _publish_report(context, OriginsReport(context.wall_s, failure=failure.message))
            raise
        if left and left != self._told:
            self._log.warning("proxies can't mark every commit yet", why="; ".join(left))
        self._told = left
        await _publish_report(context, OriginsReport(context.wall_s, left))

    async def ensure_origins(self, members: Iterable[str] = ()) -> tuple[str, ...]:
        """Do what is possible now, and return why the rest is not.  Raises PostgresError.

        `members` are the database nodes in etcd.  This node's flightmode.toml may lack a new one.
        """
        stock = await self._server.read_inventory()
        if stock is None:
            return ("this node's PostgreSQL is not promoted yet",)
        self._rounds += 1
        if stock.needs_rename:
            await self._server.rename()
        if stock.has_origins:
            if self._untracked or stock.started != self._started or not self._rounds % _ASKS_EVERY:
                rooms = {name: await self._read_origin_capacity(name) for name in self._server.nodes}
                self._untracked = servers_without_commit_ts(rooms)
        else:
            rooms = {name: await self._read_origin_capacity(name) for name in {*self._server.nodes, *members}}
            if found := origin_creation_obstacles(rooms, self._server.pg_major):
                return found
            await self._server.create()
            self._log.info("created the replication origins of the proxies", count=ORIGINS)
        self._done &= stock.databases.keys() if stock.started == self._started else set()
        self._started, left = stock.started, [*self._untracked]
        for key, name in stock.databases.items():
            if key in self._done:
                continue
            try:
                self._done.add(await self._server.create_functions(name))
            except PostgresError as failure:
                left.append(f"the database {name!r} refused the functions: {failure.message}")
        return tuple(left)

    async def _read_origin_capacity(self, node: str) -> OriginCapacity | None:
        if node not in self._server.nodes:
            return None
        try:
            return await self._room(node)
        except PostgresError as failure:
            self._log.debug("could not ask a node for its room", node=node, why=failure.message)
            return None


async def _publish_report(context: DutyContext, report: OriginsReport) -> None:
    stored = await context.reports.read_report(OriginsReport, ORIGINS_DUTY)
    if stored is not None and stored.is_ready == report.is_ready:
        report = replace(report, since_wall_s=min(stored.since_wall_s, report.since_wall_s))
    if report != stored:
        await context.reports.publish(report)
