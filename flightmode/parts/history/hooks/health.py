"""The finding about a node that does not record what happens."""

from collections.abc import Iterator

from flightmode.errors import RecordUnwritable
from flightmode.health.facts import CheckStage, HealthFacts, HealthHooks
from flightmode.health.finding import Finding, Level


def check_every_node_records(facts: HealthFacts) -> Iterator[Finding]:
    """Report the nodes that would have nothing to tell after the next incident."""
    for node, why in facts.evidence.unrecorded:
        text = f"{node} does not record what happens: {why}"
        yield Finding(RecordUnwritable.code, Level.WARNING, text, RecordUnwritable.hint, node)


HOOKS = HealthHooks({CheckStage.RESERVES: (check_every_node_records,)})
