"""Waits until the nodes have heard from the proxies that a command has started."""

from collections.abc import Collection, Iterable
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.health.finding_codes import CustomersUnseen, ProxySilent
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import fetch_statuses
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.polling import Poll
from flightmode.shell_template import sh

_WITHIN_S: Final = 45.0
"""A proxy reports every five seconds."""
_POLL_S: Final = 0.5


async def wait_for_proxies(cluster_dir: ClusterDir, names: Collection[str], wait_s: float, report: Report) -> None:
    """Wait until no node misses the proxy of an application's machine among `names`.

    If one stays unheard, this reports it and returns.  The caller may be in the middle of a repair,
    such as the replacement of a node, which must not stop for that.
    """
    apps = cluster_dir.config.provision.apps.keys() & set(names)
    if not apps:
        return
    async for _ in Poll(min(wait_s, _WITHIN_S), _POLL_S):
        try:
            async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
                answers = await fetch_statuses(cluster)
            missed = describe_missing_proxies((each.status for each in answers), apps)
        except FlightmodeError as failure:
            missed = [f"it is unknown whether the proxies report: {failure.message}"]
        if not missed:
            return
    for text in missed:
        report(Caution(f"{text}. Next: {sh(t'flightmode status --config {cluster_dir.path}')}"))


def describe_missing_proxies(statuses: Iterable[Status], apps: Collection[str]) -> list[str]:
    """Return one finding's text for each of these proxies that a node misses.  Pure."""
    found = {
        each.node: each.what
        for status in statuses
        for each in status.findings
        if each.code in (ProxySilent.code, CustomersUnseen.code) and each.node in apps
    }
    return list(found.values())
