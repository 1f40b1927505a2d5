"""The list of the certificates that `flightmode ci add` has issued.

It is a file among the secrets, so `provision` brings it to every database node, and `regain` finds it there.
The API reads it at each request, so a change needs no restart.  A removed certificate stays on the list, and
its number joins the revoked ones.  So an outdated copy of the directory can't admit it again.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import FileMissing
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import read_private_text
from flightmode.pki.revoked_serials import REVOKED, read_shipped_serials
from flightmode.shell_template import sh

CI_CERTIFICATES: Final = "ci-certificates"
CI_PREFIX: Final = "ci/"
"""It begins the common name.  No machine or person can have a name with a slash."""


@dataclass(frozen=True, slots=True)
class CiCertificate:
    """The public facts about one secret for CI."""

    fingerprint: str
    serial: int
    authority: str
    """The name of the CA that has signed it."""
    added_wall_s: float


def read_ci_certificates(secrets_dir: Path) -> dict[str, CiCertificate]:
    """Read the list, by name.  A missing one is empty.  Raises FileMissing, FileUnsafe."""
    path = secrets_dir / CI_CERTIFICATES
    if not path_exists(path):
        return {}
    try:
        return {
            name: CiCertificate(
                str(facts["fingerprint"]), int(facts["serial"]), str(facts["authority"]), float(facts["added_wall_s"])
            )
            for name, facts in json.loads(read_private_text(path)).items()
        }
    except ValueError, TypeError, KeyError, AttributeError:
        text = f"{path} is damaged: restore it from a copy, like that among a database node's secrets"
        raise FileMissing(text, hint=sh(t"sensible-editor {path}")) from None


def read_unrevoked_ci_certificates(secrets_dir: Path) -> dict[str, CiCertificate]:
    """Read the list without the removed certificates.  Raises FileMissing, FileUnsafe."""
    revoked = read_shipped_serials(secrets_dir / REVOKED)
    return {name: listed for name, listed in read_ci_certificates(secrets_dir).items() if listed.serial not in revoked}


def render_ci_certificates(certificates: Mapping[str, CiCertificate]) -> bytes:
    """Return the content of the file."""
    text = json.dumps({name: asdict(listed) for name, listed in certificates.items()}, indent=2)
    return f"{text}\n".encode()
