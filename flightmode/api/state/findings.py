"""How ready the cluster is for the next failover, as this node sees it."""

from dataclasses import replace

from flightmode.decide.route import Route, route
from flightmode.model.view import View
from flightmode.preflight import Facts, Finding, lacking

STALL_S = 3.0
"""A loop that has not looked for longer is not believed: it looks every half second."""


def at(view: View, now_s: float) -> View:
    """The same look at that moment: a permission that has ended since has ended."""
    return replace(view, now_s=now_s, wall_s=view.wall_s + now_s - view.now_s)


def facts_of(view: View, way: Route) -> Facts:
    """The facts that the list is judged by; `way`: the route as of the same moment."""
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
    )


def findings_at(view: View, now_s: float) -> tuple[Finding, ...]:
    """What is lacking at that moment; nothing: the cluster is green."""
    current = at(view, now_s)
    return lacking(facts_of(current, route(current)))
