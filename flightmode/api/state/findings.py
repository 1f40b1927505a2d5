"""How ready the cluster is for the next failover, as this node sees it."""

from dataclasses import replace

from flightmode.decide.route import Route, route
from flightmode.model.view import View
from flightmode.preflight.evidence import NO_EVIDENCE, Evidence
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding
from flightmode.preflight.needs import lacking

STALL_S = 3.0
"""An older observation is not trusted.  The loop observes at least every half second."""


def at(view: View, now_s: float) -> View:
    """Return the view with its clocks advanced to `now_s`, so that an expired permission shows."""
    return replace(view, now_s=now_s, wall_s=view.wall_s + now_s - view.now_s)


def facts_of(view: View, way: Route, evidence: Evidence = NO_EVIDENCE) -> Facts:
    """Collect the facts for the findings.  `way` is the route at the same moment."""
    return Facts(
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


def findings_at(view: View, now_s: float, evidence: Evidence = NO_EVIDENCE) -> tuple[Finding, ...]:
    """Return the findings at that moment.  Empty if the cluster is green."""
    current = at(view, now_s)
    return lacking(facts_of(current, route(current), evidence))
