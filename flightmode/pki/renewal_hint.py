"""The command that renews an invalid certificate."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.errors import CertificateInvalid
from flightmode.shell_template import sh

RENEWAL: Final = "flightmode certs renew"
"""It must run on the operator's machine, where `ca/` is."""


@contextmanager
def add_renewal_hint(toml: Path) -> Iterator[None]:
    """Add this cluster's `--config` to the hint of a CertificateInvalid error.

    Only if the CA is beside `toml`.  Elsewhere, as on a node, the right path is unknown.
    """
    try:
        yield
    except CertificateInvalid as wrong:
        if wrong.hint_text in (wrong.hint, RENEWAL) and os.path.exists(toml.parent / "ca" / "ca.key"):
            wrong.hint_text = sh(t"{RENEWAL:raw} --config {toml}")
        raise
