"""The advice of `preflight` on machines that have left the cluster with its secrets."""

from collections.abc import Iterator
from pathlib import Path

from flightmode.errors import shell_quote
from flightmode.health.finding import Finding, advise
from flightmode.operations.local.unfinished_node_replacements import list_left_secrets_records


def advise_on_left_secrets(toml: Path) -> Iterator[Finding]:
    """Yield a line for each.  None is a NO-GO, because only the operator knows whether the disk was erased."""
    for record in list_left_secrets_records(toml):
        text = (
            f"the old disk of {record.stem} has secrets that still work: renew them. "
            f"If that disk was erased, delete {record}"
        )
        yield advise(text, f"flightmode secrets renew --config {shell_quote(toml)}")
