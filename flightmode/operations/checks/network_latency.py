"""Says what the distance between the machines costs, and refuses timings that don't fit it."""

from collections.abc import Collection, Iterable
from itertools import combinations, product

from flightmode.config import Config, policy_of
from flightmode.errors import HostUnfit
from flightmode.health.latency_checks import check_timing_vs_latency
from flightmode.model.cluster.latency_timing_rules import NEAR_S, describe_commit_latency
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.provision.network.port_check import PortRoundTrip


def check_round_trips(
    config: Config,
    trips: Iterable[PortRoundTrip],
    new: Collection[str],
    report: Report,
    tried: Collection[str] = (),
) -> None:
    """Judge the shortest round trip of each pair of machines.  `tried` are all their names.

    Raises HostUnfit if a machine in `new` is too far away for the timings.  Between machines that
    are set up, that is only a caution, because this run may be a repair.
    """
    policy = policy_of(config)
    measured: dict[tuple[str, str], float] = {}
    for trip in trips:
        pair = (min(trip.source, trip.target), max(trip.source, trip.target))
        shortest_s = min(trip.samples_ms) / 1e3
        measured[pair] = min(shortest_s, measured.get(pair, shortest_s))
    databases = sorted(policy.database_nodes)
    for pair in combinations(databases, 2):
        if pair in measured:
            report(describe_commit_latency(*pair, measured[pair]))
    others = sorted({name for pair in measured for name in pair} - {*databases})
    for other, database in product(others, databases):
        far_s = measured.get((min(other, database), max(other, database)), 0.0)
        if far_s >= NEAR_S:
            line = f"the round trip between {other} and {database} is {far_s * 1e3:.0f} ms"
            statements = f"each statement takes that much longer while {database} is the primary"
            report(f"{line}: {'a failover takes longer' if policy.find_node(other) else statements}")
    nodes = sorted(config.nodes.keys() & {*tried})
    pairs = (pair for pair in combinations(nodes, 2) if {*pair} & {*new})
    if unknown := [" and ".join(pair) for pair in pairs if pair not in measured]:
        told = f"the round trip is unknown between {', '.join(unknown)}, because no port answered"
        report(Caution(f"{told}. `flightmode status` judges it once the nodes run"))
    with_new = {pair: each_s for pair, each_s in measured.items() if {*pair} & {*new}}
    for finding in check_timing_vs_latency(policy, with_new):
        hint = f"flightmode explain {finding.code}"
        raise HostUnfit(finding.what, hint=hint, changed_nothing=True)
    for finding in check_timing_vs_latency(policy, measured):
        report(Caution(finding.what))
