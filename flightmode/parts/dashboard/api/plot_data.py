"""The values of the plots, in columns.  None is a gap."""

import asyncio
from dataclasses import replace
from typing import Any, Final

from flightmode.errors import FlightmodeError
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.reported_facts import SILENT_S
from flightmode.model.monitoring.history_record import SERIES_PATH, HistorySeries, SeriesPoint
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.dashboard.api.render import run_in_render_thread
from flightmode.parts.dashboard.api.sources import DashboardSources
from flightmode.store import codec

_POINTS: Final = 750
"""That many give steps of an hour for a month, and of two minutes for a day."""
_PEER_S: Final = 0.5
_COLUMNS: Final = (
    *("wall_s", "commits_per_s", "p50_s", "p99_s", "lag_bytes"),
    *("connections", "disk_used_bytes", "disk_bytes"),
)
_YEARS_S: Final = 2 * 365 * 86400.0


async def read_series(sources: DashboardSources, from_s: float, to_s: float) -> HistorySeries:
    """Read this node's series.  The other nodes fill in the time in which it was down."""
    own = await sources.record.read_in_thread(lambda reader: reader.read_series(from_s, to_s, _POINTS))
    if not any(map(_is_empty_point, own.points[:-1])):
        return own
    path = f"{SERIES_PATH}?from={from_s}&to={to_s}&points={_POINTS}"
    asking = (_fetch_peer_series(sources, node, path) for node, lives in sources.peer_reachability().items() if lives)
    for other in filter(None, await asyncio.gather(*asking)):
        own = fill_gaps(own, other)
    return own


async def _fetch_peer_series(sources: DashboardSources, node: str, path: str) -> HistorySeries | None:
    """Return None if the node is slow or keeps no record.  Then the gap stays."""
    try:
        async with asyncio.timeout(_PEER_S):
            answer = await sources.get_from_node(node, path)
        return await run_in_render_thread(lambda: codec.from_data(HistorySeries, answer))
    except FlightmodeError, TimeoutError:
        return None


def fill_gaps(own: HistorySeries, other: HistorySeries) -> HistorySeries:
    """Take the steps that `own` lacks from `other`, unless their clocks are a step apart."""
    if other.step_s != own.step_s or abs(other.wall_s - own.wall_s) >= own.step_s:
        return own
    lacking = {each.wall_s for each in own.points if _is_empty_point(each)}
    theirs = {each.wall_s: each for each in other.points if each.wall_s in lacking}
    lacking -= {each.wall_s - each.wall_s % own.step_s for each in own.pauses}
    pauses = (each for each in other.pauses if each.wall_s - each.wall_s % own.step_s in lacking)
    points = tuple(theirs.get(each.wall_s, each) for each in own.points)
    return replace(own, points=points, pauses=(*own.pauses, *pauses))


def _is_empty_point(point: SeriesPoint) -> bool:
    return point == SeriesPoint(point.wall_s)


def build_plot_data(
    series: HistorySeries, from_s: float, to_s: float, readings: MachineReadings | None
) -> dict[str, Any]:
    """Return what the script draws."""
    return {
        "from_s": from_s,
        "to_s": to_s,
        "wall_s": series.wall_s,
        "step_s": series.step_s,
        "columns": {name: [getattr(each, name) for each in series.points] for name in _COLUMNS},
        "pauses": [[each.wall_s, each.lasted_s] for each in series.pauses],
        "forecast": _forecast_disk_full(readings, series.wall_s),
    }


def _forecast_disk_full(readings: MachineReadings | None, wall_s: float) -> dict[str, Any]:
    """Say when the primary's disk will be full, by the rule of `flightmode preflight`."""
    if readings is None or wall_s - readings.wall_s > SILENT_S or not readings.has_trend:
        return {"text": "no forecast yet", "full_s": None}
    full_s = readings.disk_full_wall_s()
    if full_s is None:
        return {"text": "not filling up", "full_s": None}
    left = "more than 2 years" if full_s - wall_s > _YEARS_S else humanize_duration(full_s - wall_s)
    return {"text": f"full in {left}", "full_s": full_s}
