"""Reads a cluster's ancestry: the list of its stanzas, oldest first, of which the last is the current one.

The first stanza has the cluster's name.  Three events add another, and each is recorded in its own file:

- A cluster that is made from backups gets `flightmode.ancestry` in its data directory, so that clones,
  rewinds and backups carry it along.  The repository has a copy.
- A major upgrade is listed in `flightmode.upgrades`, also in the data directory.
- A renewal of the passphrase is listed in `secrets/backup-ancestry`.  That file is outside the data
  directory, because a restore in place would bring an older version of it back.

A renewal needs a new stanza because pgBackRest can't change a stanza's passphrase.  The new stanza's
`ClusterOrigin` holds the old passphrase, encrypted ("sealed") with the new one.  So the newest passphrase opens
all backups, and an older one opens none that came later.
"""

import base64
import hashlib
import json
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cattrs import BaseValidationError, Converter

from flightmode.backups.pgbackrest.settings import RENEWALS, ArchiveConfig
from flightmode.backups.rules.stanzas import add_upgrades_to_ancestry
from flightmode.errors import ArchiveError
from flightmode.model.backups.stanza import UPGRADES, Ancestry, ClusterOrigin, StanzaUpgrade
from flightmode.shell_template import sh

if TYPE_CHECKING:
    from cryptography.fernet import Fernet

ANCESTRY_FILE: Final = "flightmode.ancestry"
_CONVERTER: Final = Converter()


def read_full_ancestry(config: ArchiveConfig) -> Ancestry:
    """Return the ancestry of this node's data, including renewals of the passphrase.  Raises ArchiveError."""
    ancestry = _read_data_ancestry(config.data_dir, config.stanza)
    # The recorded renewals only apply to this data if they continue its ancestry.
    data_stanzas = [origin.stanza for origin in ancestry]
    renewed_stanzas = [origin.stanza for origin in config.renewed]
    if renewed_stanzas[: len(data_stanzas)] == data_stanzas:
        ancestry = config.renewed
    return add_upgrades_to_ancestry(ancestry, read_major_upgrades(config.data_dir))


def read_ancestry(data_dir: Path, cluster: str) -> Ancestry:
    """Return the ancestry as far as `data_dir` records it, without later renewals.  Raises ArchiveError."""
    return add_upgrades_to_ancestry(_read_data_ancestry(data_dir, cluster), read_major_upgrades(data_dir))


def read_passphrase_stanzas(secrets_dir: Path, passphrase: str) -> Ancestry:
    """Read the renewals up to this passphrase, for `ArchiveConfig.renewed`.  Raises ArchiveError."""
    ancestry = _read_ancestry_file(secrets_dir / RENEWALS)
    if ancestry is None:
        return ()
    return ancestry_up_to_passphrase(ancestry, passphrase)


def read_major_upgrades(data_dir: Path) -> tuple[StanzaUpgrade, ...]:
    """Return the major upgrades of the data in `data_dir`, oldest first.  Raises ArchiveError."""
    path = data_dir / UPGRADES
    try:
        return _CONVERTER.structure(json.loads(path.read_text()), tuple[StanzaUpgrade, ...])
    except FileNotFoundError:
        return ()
    except OSError as failure:
        raise ArchiveError(f"can't read {path}: {failure.strerror}") from None
    except ValueError, TypeError, BaseValidationError:
        raise _build_damaged_error(path) from None


def _read_data_ancestry(data_dir: Path, cluster: str) -> Ancestry:
    ancestry = _read_ancestry_file(data_dir / ANCESTRY_FILE)
    # A copy that was adopted under another cluster name still has the file, but not its stanzas.
    if ancestry is None or ancestry[0].stanza != cluster:
        return (ClusterOrigin(cluster),)
    return ancestry


def _read_ancestry_file(path: Path) -> Ancestry | None:
    """Return the ancestry in a file, or None if there is no such file.  Raises ArchiveError if it is damaged."""
    try:
        ancestry = load_ancestry(path.read_text(errors="replace"))
    except FileNotFoundError:
        return None
    except OSError as failure:
        raise ArchiveError(f"can't read {path}: {failure.strerror}") from None
    if ancestry is None:
        raise _build_damaged_error(path)
    return ancestry


def _build_damaged_error(path: Path) -> ArchiveError:
    text = f"{path} is damaged: copy it from another database node"
    return ArchiveError(text, hint=sh(t"cat {path}"))


def dump_ancestry(ancestry: Ancestry) -> str:
    return json.dumps([asdict(origin) for origin in ancestry], indent=1) + "\n"


def load_ancestry(text: str) -> Ancestry | None:
    """Decode an ancestry, or return None if it is damaged.  Fields that a later release adds are ignored."""
    try:
        return _CONVERTER.structure(json.loads(text), Ancestry) or None
    except ValueError, TypeError, BaseValidationError:
        return None


def ancestry_up_to_passphrase(ancestry: Ancestry, passphrase: str) -> Ancestry:
    """Return the ancestry up to the stanza that began with this passphrase, or an empty one if none did.

    So a node changes its stanza exactly when it gets the new passphrase.
    """
    length = 0
    for position, origin in enumerate(ancestry, start=1):
        if decrypt_old_passphrase(origin, passphrase) is not None:
            length = position
    return ancestry[:length]


def find_older_passphrases(origins: Iterable[ClusterOrigin], passphrase: str) -> list[str]:
    """Return all earlier passphrases that can be unsealed, starting from this one.  The newest comes first."""
    passphrases = [passphrase]
    for origin in sorted(origins, key=lambda origin: -origin.wall_s):
        for newer in tuple(passphrases):
            older = decrypt_old_passphrase(origin, newer)
            if older is not None and older not in passphrases:
                passphrases.append(older)
    return passphrases[1:]


def encrypt_old_passphrase(old: str, new: str) -> str:
    """Seal the old passphrase with the new one."""
    return _build_cipher(new).encrypt(old.encode()).decode()


def decrypt_old_passphrase(origin: ClusterOrigin, passphrase: str) -> str | None:
    """Return the passphrase that is sealed in `origin`, or None if it has none that `passphrase` opens."""
    if origin.sealed_passphrase is None:
        return None
    from cryptography.fernet import InvalidToken

    try:
        return _build_cipher(passphrase).decrypt(origin.sealed_passphrase).decode()
    except InvalidToken, ValueError:
        return None


def _build_cipher(passphrase: str) -> Fernet:
    """Derive the cipher of a seal.  A fast hash is enough, because a passphrase that seals is random."""
    # The library loads slowly, and only a cluster with a renewed passphrase needs it here.
    from cryptography.fernet import Fernet

    key = hashlib.sha256(passphrase.encode()).digest()
    return Fernet(base64.urlsafe_b64encode(key))
