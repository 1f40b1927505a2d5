"""Checks that each node reaches the outside services whose work it may have to take over."""

from collections.abc import Iterator
from typing import Final

from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import Shortfall
from flightmode.model.monitoring.external_service_probes import ServiceProof
from flightmode.model.text.format_duration import humanize_duration

_FIRST_READ_S: Final = 10.0


class ServiceOutOfReach(Shortfall):
    """A node can't use the backup storage, DNS or another service that it needs to take over."""

    code = "FM625"
    hint = "flightmode explain FM625"


class ServiceUnproved(Shortfall):
    """A node has not verified recently that it can use the services that it needs to take over."""

    code = "FM626"
    hint = "flightmode explain FM626"


def check_services_reachable(facts: HealthFacts) -> Iterator[Finding]:
    """Judge the proofs of each node that is heard.  Other findings report a lost node or etcd."""
    evidence = facts.evidence
    is_starting = evidence.proofs is None and evidence.listened_s < _FIRST_READ_S
    if is_starting or not facts.store.reachable:
        return
    records = {each.node: each.proofs for each in evidence.proofs or ()}
    for node, _ in facts.reporting_nodes():
        name = node.name
        if name not in records and name in evidence.expected.provers:
            text = (
                f"it is unknown whether {name} reaches the services that it needs to take over: "
                "its steward has just started, or does not run"
            )
            yield ServiceUnproved.build_finding(text, name)
        proofs = records.get(name, ())
        if failed := [f"{each.need} ({each.problem})" for each in proofs if each.has_failed]:
            text = f"{name} can't {', nor '.join(failed)}: that work stops if {name} takes it over"
            yield ServiceOutOfReach.build_finding(text, name)
        old = [each for each in proofs if not (each.has_failed or each.is_fresh(facts.wall_s))]
        if old:
            needs = ", or ".join(f"{x.need} ({_describe_doubt(x, facts.wall_s)})" for x in old)
            yield ServiceUnproved.build_finding(f"it is unknown whether {name} can {needs}", name)


def _describe_doubt(proof: ServiceProof, wall_s: float) -> str:
    if proof.problem:
        return f"the last try failed: {proof.problem}" if proof.failures else proof.problem
    if proof.good_wall_s is None:
        return "not tried yet"
    return f"last verified {humanize_duration(abs(wall_s - proof.good_wall_s))} ago"
