"""The command that renews an invalid certificate."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.errors import CertificateInvalid

RENEWAL: Final = "flightmode certs renew"
"""Typed where `ca/` is: on the machine of whoever runs the cluster."""


@contextmanager
def renewable(toml: Path) -> Iterator[None]:
    """Where a certificate turns out to be no good, the hint renews those of this very cluster.

    Only beside its authority: elsewhere, as on a node, nobody knows where that is.
    """
    try:
        yield
    except CertificateInvalid as wrong:
        if wrong.hint_text in (wrong.hint, RENEWAL) and os.path.exists(
            toml.parent / "ca" / "ca.key"
        ):
            wrong.hint_text = f"{RENEWAL} --config {shlex.quote(str(toml))}"
        raise
