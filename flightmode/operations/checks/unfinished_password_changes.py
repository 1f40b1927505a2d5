"""The findings of `flightmode status` about changes of a password that were not finished."""

import asyncio
from collections.abc import Sequence

from flightmode.errors import FlightmodeError, PasswordChangeOpen
from flightmode.health.finding import Finding, Level
from flightmode.health.finding_codes import Unseen
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.choose_best_status import fetch_from_node
from flightmode.shell_template import sh


async def fetch_password_findings(cluster: ClusterClient, nodes: Sequence[str]) -> list[Finding]:
    """Return the findings."""
    unseen = []

    async def ask(node: str) -> dict[str, str]:
        try:
            answer = await fetch_from_node(cluster, node, "/passwords")
        except FlightmodeError as failure:
            what = f"It is unknown whether {node} has an unfinished change of a password: {failure.message}."
            unseen.append(Unseen.build_finding(what, node))
            return {}
        return dict(answer["unfinished"])

    told = await asyncio.gather(*map(ask, nodes))
    found = []
    for role in sorted({role for each in told for role in each}):
        verb = "change" if any(each.get(role) == "change" for each in told) else "finish"
        then = "Finish it when every client has the new one" if verb == "finish" else "Continue it"
        what = f"The proxies accept two passwords of {role}: its change is not finished. {then}."
        remedy = sh(t"flightmode passwords {verb} {role}")
        found.append(Finding(PasswordChangeOpen.code, Level.WARNING, what, remedy))
    return [*found, *unseen]
