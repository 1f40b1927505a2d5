"""The leader's duty `pad`: keeps the end of a WAL segment from delaying commits at a distance."""

from collections.abc import Awaitable, Callable
from typing import Final

from flightmode.model.cluster.latency_timing_rules import NEAR_S, longest_round_trip_s
from flightmode.postgres.wal.gradual_segment_padding import SegmentDeadline
from flightmode.steward.duty import DutyContext

NAME: Final = "pad"


async def pad_ending_segment(
    ending: Callable[[], SegmentDeadline | None],
    pad: Callable[[SegmentDeadline], Awaitable[None]],
    context: DutyContext,
) -> None:
    """Pad the segment that the duty `archive` will end, if the synchronous standby is distant."""
    mine = (each.round_trips for each in context.members if each.name == context.me)
    trips = (each for each in next(mine, ()) if each.to in context.state.sync)
    if context.is_leader and longest_round_trip_s(trips) >= NEAR_S and (segment := ending()) is not None:
        await pad(segment)
