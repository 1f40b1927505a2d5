"""The record of an unfinished `flightmode secrets renew`, with which the next run continues it."""

import json
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path

from flightmode.errors import FileMissing
from flightmode.pki import BEFORE
from flightmode.pki.password_change_log import record_password_change
from flightmode.pki.passwords import generate_secret
from flightmode.pki.private_files import read_private_text, write_private
from flightmode.provision.credentials.secret_catalog import RENEWAL_RECORD, find_secret
from flightmode.shell_template import sh


@dataclass(slots=True)
class RenewalRecord:
    """The secrets from before the renewal, and how far it is."""

    began_wall_s: float
    old: dict[str, str]
    """The value of each file in secrets/ that gets renewed."""
    operator: tuple[str, str]
    """The operator's certificate and key, in PEM."""
    authorities: dict[str, str]
    """The certificate of each CA that must be replaced, by its folder.  After `regain`, none."""
    cache_secret: str = field(default_factory=generate_secret)
    passphrase: str = field(default_factory=generate_secret)
    """These two new values are in use before they replace the old ones."""
    done: list[str] = field(default_factory=list)

    def save(self, home: Path) -> None:
        """Write the record into the cluster's directory."""
        write_private(home / RENEWAL_RECORD, json.dumps(asdict(self)))


def begin_record(home: Path) -> RenewalRecord:
    """Note the present secrets, and write nothing.  Raises FileMissing, FileUnsafe, OSError."""
    found = {path: find_secret(path.name) for path in sorted((home / "secrets").iterdir())}
    ours = (path for path, secret in found.items() if secret is not None and not secret.by_hand)
    is_regained = (home / "ca" / BEFORE).exists()
    folders = () if is_regained else [each.parent for each in home.glob("ca/**/ca.key")]
    operator = home / "operator"
    return RenewalRecord(
        time.time(),
        {path.name: read_private_text(path) for path in ours},
        ((operator / "client.crt").read_text(), read_private_text(operator / "client.key") + "\n"),
        {str(each.relative_to(home)): (each / "ca.crt").read_text() for each in folders},
    )


def load_record(home: Path) -> RenewalRecord | None:
    """Return the record of an unfinished renewal, or None.  Raises FileMissing, FileUnsafe."""
    path = home / RENEWAL_RECORD
    if not path.exists():
        return None
    try:
        return RenewalRecord(**json.loads(read_private_text(path)))
    except ValueError, TypeError:
        text = f"{path} is damaged. Delete it, and the next renewal begins from the start"
        raise FileMissing(text, hint=sh(t"rm {path}")) from None


def write_secret(home: Path, name: str, text: str) -> None:
    """Write a file of secrets/ and the nodes' copies of it.  Older directories become outdated."""
    record_password_change(home / "secrets", name)
    # The file in secrets/ comes last, because it says that the change is made.
    for path in (*home.glob(f"nodes/*/secrets/{name}"), home / "secrets" / name):
        write_private(path, text)
