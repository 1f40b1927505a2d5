"""Judges the stewards' reports for the metrics, as `flightmode status` does."""

import asyncio
from collections.abc import Awaitable
from dataclasses import replace
from math import inf
from typing import Final

from flightmode.alerts.reported_facts import read_reported_facts
from flightmode.api.routes.context import ApiContext
from flightmode.errors import FlightmodeError
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import Unseen
from flightmode.health.judge_reports import judge_reports
from flightmode.model.cluster.view import View
from flightmode.store import keys
from flightmode.store.stored_reports import StoredReports

_KEPT_S: Final = 60.0
_WITHIN_S: Final = 4.0
"""Asking the nodes takes about eight round trips.  Prometheus waits ten seconds."""


class ReportedFindings:
    """Asks etcd and the nodes at most once a minute, and only when somebody asks."""

    def __init__(self) -> None:
        self._read_s, self._found, self._reading = -inf, list[Finding](), asyncio.Lock()

    async def list_concerns(self, api: ApiContext) -> list[Finding]:
        """Without etcd, the last ones stay.  The agent has a finding about that."""
        async with self._reading:
            view, now_s = api.agent.view, api.agent.now_s()
            if view is not None and view.store.reachable and now_s - self._read_s >= _KEPT_S:
                looks = [_read_concerns(api, view), *([api.ask_nodes(api.build_status(view))] if api.ask_nodes else ())]
                told = await asyncio.gather(*(_await_concerns(each, view.me.name) for each in looks))
                self._found = [each for found in told for each in found]
                self._read_s = now_s
        return self._found


async def _await_concerns(look: Awaitable[list[Finding]], node: str) -> list[Finding]:
    try:
        return await asyncio.wait_for(look, _WITHIN_S)
    except FlightmodeError, TimeoutError:
        return [Unseen.build_finding("etcd or a node does not answer", node)]


async def _read_concerns(api: ApiContext, view: View) -> list[Finding]:
    reports = StoredReports(api.cluster, lambda: api.store.read(keys.steward_prefix(api.cluster)))
    nodes = api.build_status(view).nodes
    facts = await read_reported_facts(reports, [x.name for x in nodes], api.pace, api.agent.wall_s())
    databases, heard = [x.name for x in nodes if x.kind != "witness"], [x.name for x in nodes if x.heard]
    found = judge_reports(replace(facts, databases=databases, heard=heard, requires_backups=api.requires_backups))
    found += [each for part in api.parts if part.read_findings for each in await part.read_findings(reports)]
    return [each for each in found if each.is_concern]
