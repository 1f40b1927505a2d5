"""Works out which proxies a planned stop has to wait for.  Pure."""

from collections.abc import Mapping

from flightmode.health.facts import CustomerEvidence
from flightmode.model.traffic.proxy_stop_confirmations import SILENT_S, ProxyRoster, StopConfirmation


def build_proxy_roster(evidence: CustomerEvidence, said: Mapping[tuple[str, str], StopConfirmation]) -> ProxyRoster:
    """Build the roster.  `said` has the recent confirmations, by machine and process.

    A proxy that is leaving still has clients, but confirms nothing any more.  A listed machine
    counts as live until this node has listened for long enough to call it silent.
    """
    live = [each for each in evidence.proxies if each.ago_s < SILENT_S]
    reports = [(each.proxy, each.traffic) for each in live if each.traffic is not None]
    machines = {each.proxy for each in live}
    if evidence.listened_s < SILENT_S:
        machines |= {name for name, _ in evidence.expected.apps}
    able = {(name, it.process) for name, it in reports if not it.leaving}
    return ProxyRoster(
        tuple((name, said.get((name, process))) for name, process in sorted(able)),
        complete=len(able) == len(reports) and machines <= {name for name, _ in able},
    )
