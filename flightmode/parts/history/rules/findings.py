"""The finding about a node that does not record what happens."""

from collections.abc import Iterator

from flightmode.errors import RecordUnwritable
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding, Level


def every_node_records(facts: Facts) -> Iterator[Finding]:
    """Report the nodes that would have nothing to tell after the next incident."""
    for node, why in facts.evidence.unrecorded:
        text = f"{node} does not record what happens: {why}"
        yield Finding(Level.WARNING, RecordUnwritable.code, text, RecordUnwritable.hint, node)
