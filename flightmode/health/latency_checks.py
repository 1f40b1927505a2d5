"""Whether the timings fit the distance between the nodes.  `provision` asks the same."""

from collections.abc import Iterator, Mapping

from flightmode.health import finding_codes as lacks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.cluster.latency_timing_rules import FARTHEST_S, find_too_short_timings
from flightmode.model.cluster.policy import Policy


def check_node_latency(facts: HealthFacts) -> Iterator[Finding]:
    """Check the round trips that the database nodes have measured."""
    measured = {
        (member.name, each.to): each.ms / 1e3 for member in facts.reporting_databases() for each in member.round_trips
    }
    yield from check_timing_vs_latency(facts.policy, measured)


def check_timing_vs_latency(policy: Policy, round_trips_s: Mapping[tuple[str, str], float]) -> Iterator[Finding]:
    """Judge the longest round trip between two nodes.  Other machines are ignored."""
    pairs = [pair for pair in round_trips_s if all(map(policy.find_node, pair))]
    if not pairs:
        return
    one, other = max(pairs, key=round_trips_s.__getitem__)
    longest_s = round_trips_s[one, other]
    between = f"the round trip between {one} and {other} is {longest_s * 1e3:.0f} ms"
    if longest_s > FARTHEST_S:
        limit = f"Above {FARTHEST_S * 1e3:.0f} ms, a failover may take very long"
        yield lacks.TooFarApart.build_finding(f"{between}. {limit}: choose machines that are closer")
    elif short := find_too_short_timings(policy, longest_s):
        needed = ", ".join(f"timing.{name} = {least_s:g}" for name, least_s in short.items())
        yield lacks.TimingTooShort.build_finding(f"{between}, which needs at least {needed}")
