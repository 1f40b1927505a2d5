"""Judges where proxies must do without their library in PostgreSQL, for `status` and for a switchover.

A node only looks for the file, because a faulty library could crash its server at each check.
The proxies know whether it loads.
"""

from collections.abc import Iterator
from typing import Final

from flightmode.health.client_findings import sanitize_remote_text
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import ServerLibraryMissing
from flightmode.model.traffic.proxy_traffic import ServerLibraryUse

_COST: Final = "so a failover can leave commits in doubt"
_REPAIR: Final = "flightmode provision"


def check_server_library(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the proxies use the library, and that each database node can load it."""
    if not facts.evidence.expected.uses_server_library:
        text = f"proxy.server_library = false turns the server library off on all nodes, {_COST}"
        yield ServerLibraryMissing.build_finding(text)
        return
    for node in facts.policy.database_nodes:
        if fault := _describe_node_fault(facts, node):
            yield ServerLibraryMissing.build_finding(f"{fault}, {_COST}", node, _REPAIR)
    for proxy, use in _list_proxy_uses(facts).items():
        if use.is_off:
            why = "it runs with proxy.server_library = false"
        elif use.crashed_on:
            why = f"backends kept crashing on {sanitize_remote_text(', '.join(use.crashed_on))}"
        else:
            continue
        text = f"the proxy on {proxy} has disabled the server library on all nodes, {_COST}: {why}"
        yield ServerLibraryMissing.build_finding(text)


def explain_switchover_refusal(facts: HealthFacts, target: str | None) -> str | None:
    """Return why a planned switchover would cost clients the library.  The default target is the standby in sync.

    If the primary has none, clients lose nothing.  So an upgrade or a repair can go on.
    """
    target = target or next(iter(facts.failover_candidates), None)
    if facts.state is None or target is None or not facts.evidence.expected.uses_server_library:
        return None
    leader = facts.state.leader
    if not _has_file(facts, leader) or _describe_node_fault(facts, leader):
        return None
    fault = _describe_node_fault(facts, target)
    return fault and f"{leader} stays the primary, because {fault}"


def _describe_node_fault(facts: HealthFacts, node: str) -> str | None:
    if _has_file(facts, node) is False:
        return f"{node} lacks the file of the server library"
    for proxy, use in _list_proxy_uses(facts).items():
        for each in use.failures:
            if each.node == node:
                return (
                    f"{node} can't load the server library (the proxy on {proxy} got: {sanitize_remote_text(each.why)})"
                )
    return None


def _has_file(facts: HealthFacts, node: str) -> bool | None:
    """Whether the node has the file.  None: it is silent, or has not checked."""
    readiness = next((each.readiness for each in facts.reporting_databases() if each.name == node), None)
    return None if readiness is None else readiness.has_server_library


def _list_proxy_uses(facts: HealthFacts) -> dict[str, ServerLibraryUse]:
    """Return what is wrong according to each machine's proxy.  A process that has stopped does not count."""
    reports = ((name, each.server_library) for name, each in facts.evidence.fresh_proxy_reports() if not each.leaving)
    return {name: use for name, use in reports if use is not None and use != ServerLibraryUse()}
