"""How ready the cluster is for the next failover, as this node sees it."""

from dataclasses import replace

from flightmode.decide.client_routing import ClientRoute, compute_route
from flightmode.health.collect_findings import collect_findings
from flightmode.health.facts import NO_EVIDENCE, CustomerEvidence, HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.cluster.view import View

STALL_S = 3.0
"""An older observation is not trusted.  The loop observes at least every half second."""


def advance_view(view: View, now_s: float) -> View:
    """Return the view with its clocks advanced to `now_s`, so that an expired permission shows."""
    return replace(view, now_s=now_s, wall_s=view.wall_s + now_s - view.now_s)


def collect_health_facts(view: View, way: ClientRoute, evidence: CustomerEvidence = NO_EVIDENCE) -> HealthFacts:
    """Collect the facts for the findings.  `way` is the route at the same moment."""
    return HealthFacts(
        node=view.me.name,
        now_s=view.now_s,
        wall_s=view.wall_s,
        policy=view.policy,
        store=view.store,
        writes=way.writes,
        route=way.reason,
        reads=way.reads,
        votes=view.survey.votes,
        proxies=view.policy.proxies,
        evidence=evidence,
    )


def findings_at(view: View, now_s: float, evidence: CustomerEvidence = NO_EVIDENCE) -> tuple[Finding, ...]:
    """Return the findings at that moment.  Empty if the cluster is green."""
    current = advance_view(view, now_s)
    return collect_findings(collect_health_facts(current, compute_route(current), evidence))
