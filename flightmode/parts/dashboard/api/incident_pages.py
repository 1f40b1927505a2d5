"""The list of incidents and the timeline of one, from the records of all nodes that answer."""

import asyncio
from typing import Any, Final
from urllib.parse import urlencode

from flightmode.errors import FlightmodeError
from flightmode.model.monitoring.history_record import PATH, HistoryPage
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.dashboard.api.render import render_template, run_in_render_thread
from flightmode.parts.dashboard.api.sources import DashboardSources
from flightmode.parts.history.rules.customer_impact import measure_impact
from flightmode.parts.history.rules.incidents import find_incidents
from flightmode.parts.history.rules.merge_records import merge_records
from flightmode.parts.history.rules.timeline import build_timeline, describe_record_gaps
from flightmode.parts.history.rules.up_down_periods import seconds_by_verdict
from flightmode.store import codec

_WITHIN_S: Final = 3.0
_AROUND_S: Final = 1800.0
"""How much of the record before and after an incident is read."""
_UNWRITTEN_S: Final = 60.0
"""The newest seconds are never in the record yet."""
_MOST_LISTED: Final = 50
_MOST_LINES: Final = 300


async def render_incident_list(sources: DashboardSources, from_s: float, to_s: float) -> dict[str, Any]:
    """Render the newest incidents of a period.  `bands` has their times, for the plots."""
    records, absent = await _fetch_records(sources, from_s, to_s)

    def answer() -> dict[str, Any]:
        merged = merge_records(records, from_s, to_s, absent=absent)
        found = find_incidents(merged)[::-1]
        rows = [(each, measure_impact(merged, each)) for each in found[:_MOST_LISTED]]
        more = len(found) - len(rows)
        unknown_s = seconds_by_verdict(merged.periods, from_s, to_s)[CustomerVerdict.UNKNOWN]
        html = render_template(
            "incidents",
            rows=rows,
            more=more,
            absent=absent,
            is_read=bool(records),
            unknown_s=unknown_s if unknown_s > _UNWRITTEN_S else 0,
        )
        bands = [[each.from_s, each.to_s, each.planned] for each in found]
        return {"parts": {"incidents": html}, "bands": bands}

    return await run_in_render_thread(answer)


async def render_timeline(sources: DashboardSources, from_s: float, to_s: float) -> dict[str, Any]:
    """Render the timeline of the incident that began nearest to the start of a period."""
    period = max(from_s - _AROUND_S, 0.0), min(to_s + _AROUND_S, sources.api.agent.wall_s())
    records, absent = await _fetch_records(sources, min(period), period[1], all_counts=True)

    def answer() -> dict[str, Any]:
        merged = merge_records(records, *period, absent=absent)
        near = (e for e in find_incidents(merged) if e.from_s <= to_s + 60 and e.to_s >= from_s - 60)
        one = min(near, key=lambda each: abs(each.from_s - from_s), default=None)
        lines = () if one is None else build_timeline(merged, one)
        html = render_template(
            "timeline",
            incident=one,
            impact=one and measure_impact(merged, one),
            lines=lines[:_MOST_LINES],
            more=len(lines[_MOST_LINES:]),
            gaps=describe_record_gaps(merged, from_s, min(to_s, period[1])),
        )
        return {"parts": {"timeline": html}}

    return await run_in_render_thread(answer)


async def _fetch_records(
    sources: DashboardSources, from_s: float, to_s: float, *, all_counts: bool = False
) -> tuple[list[HistoryPage], dict[str, str]]:
    """Return the pages of all nodes, and why the record of a node is missing."""
    view, peers = sources.api.agent.view, sources.peer_reachability()
    records: list[HistoryPage] = []
    absent = {node: "it is silent" for node, lives in peers.items() if not lives}

    async def page(node: str, after: str) -> HistoryPage:
        if node not in peers:
            return await sources.record.read_in_thread(
                lambda reader: reader.read_record_page(from_s, to_s, after, all_counts=all_counts)
            )
        more = {"counts": "all"} if all_counts else {}
        query = urlencode({"from": from_s, "to": to_s, "after": after, **more})
        answer = await sources.get_from_node(node, f"{PATH}?{query}")
        return await run_in_render_thread(lambda: codec.from_data(HistoryPage, answer))

    async def read(node: str) -> None:
        try:
            async with asyncio.timeout(_WITHIN_S):
                pages = [await page(node, "")]
                while pages[-1].after:
                    pages.append(await page(node, pages[-1].after))
            records.extend(pages)
        except FlightmodeError as failure:
            absent[node] = failure.message
        except TimeoutError:
            absent[node] = f"it did not answer within {_WITHIN_S:g} s"

    me = "this node" if view is None else view.me.name
    await asyncio.gather(*(read(node) for node in (me, *peers) if node not in absent))
    return sorted(records, key=lambda each: each.node), absent
