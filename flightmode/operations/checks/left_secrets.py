"""The verdict of `preflight` on machines that have left the cluster with its secrets."""

from collections.abc import Iterator
from pathlib import Path

from flightmode.health.finding import Finding, doubt
from flightmode.operations.local.unfinished_node_replacements import list_left_secrets_records
from flightmode.shell_template import sh


def judge_left_secrets(toml: Path) -> Iterator[Finding]:
    """Yield a NO-GO for each.  Its passwords work, and its certificate still passes for a server."""
    for record in list_left_secrets_records(toml):
        text = (
            f"the old disk of {record.stem} has secrets that still work: renew them. "
            f"If that disk was erased, or never had them, delete {record}"
        )
        yield doubt(text, sh(t"flightmode secrets renew --config {toml}"))
