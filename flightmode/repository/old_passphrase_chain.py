"""Keeps the earlier passphrases of the backups, each sealed with the one that replaced it.

pgBackRest can't change a stanza's passphrase, so a renewal begins a new stanza.  Its `ClusterOrigin` holds
the seal.  So the newest passphrase opens all backups, and an older one opens none that came later.
"""

import base64
import hashlib
from collections.abc import Iterable
from typing import TYPE_CHECKING

from flightmode.model.backups.stanza import Ancestry, ClusterOrigin

if TYPE_CHECKING:
    from cryptography.fernet import Fernet


def encrypt_old_passphrase(old: str, new: str) -> str:
    """Encrypt the old passphrase with the new one."""
    return _build_cipher(new).encrypt(old.encode()).decode()


def decrypt_old_passphrase(birth: ClusterOrigin, passphrase: str) -> str | None:
    """Return the passphrase from before this birth.  None: it has no seal that this one opens."""
    if birth.sealed_passphrase is None:
        return None
    from cryptography.fernet import InvalidToken

    try:
        return _build_cipher(passphrase).decrypt(birth.sealed_passphrase).decode()
    except (InvalidToken, ValueError):
        return None


def find_older_passphrases(births: Iterable[ClusterOrigin], passphrase: str) -> list[str]:
    """Return all passphrases that this one leads to, the newest first."""
    known = [passphrase]
    for birth in sorted(births, key=lambda each: -each.wall_s):
        opened = (decrypt_old_passphrase(birth, each) for each in known)
        known += {each for each in opened if each is not None and each not in known}
    return known[1:]


def ancestry_up_to_passphrase(ancestry: Ancestry, passphrase: str) -> Ancestry:
    """Return the ancestry up to the stanza that began with this passphrase.  Empty if none did.

    So a node changes its stanza exactly when it gets the new passphrase.
    """
    begun = [at for at, each in enumerate(ancestry) if decrypt_old_passphrase(each, passphrase) is not None]
    return ancestry[: begun[-1] + 1] if begun else ()


def _build_cipher(passphrase: str) -> "Fernet":
    """A passphrase that seals is random, so a fast hash is enough.  The library loads slowly."""
    from cryptography.fernet import Fernet

    return Fernet(base64.urlsafe_b64encode(hashlib.sha256(passphrase.encode()).digest()))
