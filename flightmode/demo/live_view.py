"""The demo's live display: the primary, its term, the other nodes' lag, and commits per second."""

import asyncio
from collections import deque
from types import TracebackType
from typing import Protocol, Self

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from flightmode.agent.clock import Clock
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import NODES
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.postgres.postgres_state import PostgresRunState

_EVERY_S = 0.25
_LINES = 8


def print_unwrapped(console: Console, text: str) -> None:
    """Print a line without wrapping it, because people copy the commands and paths in it."""
    console.print(text, highlight=False, soft_wrap=True)


class CommitRateSource(Protocol):
    """Clients whose commits are counted."""

    def acknowledged_per_s(self) -> float: ...


class LiveDisplay:
    """Draws the live display until the context ends.

    Without a terminal it only prints messages.
    """

    def __init__(self, console: Console, clock: Clock) -> None:
        self._console = console
        self._clock = clock
        self._began_s = clock.now_s()
        self._said: deque[str] = deque(maxlen=_LINES)
        self._live: Live | None = None
        self._task: asyncio.Task[None] | None = None

    def add_message(self, text: str) -> None:
        """Add a timestamped message."""
        line = f"{self._clock.now_s() - self._began_s:6.1f} s  {text}"
        self._said.append(line)
        if self._live is None:
            self._console.print(line, highlight=False)

    def start_drawing(self, cluster: DemoCluster, workload: CommitRateSource) -> None:
        """Begin to draw, if this is a terminal."""
        if not self._console.is_terminal:
            return
        self._live = Live(console=self._console, refresh_per_second=8)
        self._live.start()
        self._task = asyncio.create_task(self._redraw_forever(cluster, workload, self._live))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        if self._live is not None:
            self._live.stop()
            self._live = None

    async def _redraw_forever(self, cluster: DemoCluster, workload: CommitRateSource, live: Live) -> None:
        while True:
            picture = await cluster.read_state()
            rate = workload.acknowledged_per_s()
            live.update(Group(_build_node_table(picture, rate), Text("\n".join(self._said))))
            await asyncio.sleep(_EVERY_S)


def _build_node_table(picture: DemoClusterState | None, rate: float) -> Table:
    title = "no answer from etcd"
    if picture is not None:
        state = picture.state
        wal = picture.members[state.leader].witness_wal if state.leader in picture.members else None
        holders = state.sync or ((wal.witness,) if wal is not None and wal.is_awaited else ())
        held = f"also stored on {', '.join(holders)}" if holders else "on one disk only"
        title = f"term {state.term}, led by {state.leader}; commits {held}; {rate:.0f} a second"
    table = Table(title=title, title_justify="left", width=80)
    for heading in ("node", "is", "at", "behind", "doing"):
        table.add_column(heading)
    for name in NODES:
        member = None if picture is None else picture.members.get(name)
        table.add_row(name, *_format_node_row(member, picture))
    return table


def _format_node_row(member: MemberRecord | None, picture: DemoClusterState | None) -> tuple[str, str, str, str]:
    if member is None or picture is None:
        return "?", "", "", ""
    if member.run is PostgresRunState.ABSENT and member.system_identifier is None:
        return "witness", "", "", ""
    leader = picture.members.get(picture.state.leader)
    behind = ""
    if member.run is PostgresRunState.STANDBY and leader is not None:
        behind = f"{max(0, leader.position - member.position)} B"
    doing = member.job or ("streaming" if member.streaming else "")
    return member.run.value, str(member.position), behind, member.problem or doing
