"""Signs one record of etcd, and seals the private keys in it.

Both add a field to the record's JSON.

A signature covers the record's key, its bytes, and etcd's revision just before the write.  etcd
itself notes the revision of each write.  So a copy that somebody writes again later is void.
"""

import base64
import hmac
import json
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from flightmode.store import codec
from flightmode.store.port import StoreEntry

if TYPE_CHECKING:
    from cryptography.fernet import MultiFernet

WITHIN_REVISIONS: Final = 256
"""How many other writes may come between the signature and its write.  An idle cluster makes that
many in about a minute."""
_SIGNATURE: Final = re.compile(rb',"signature":"(\d{1,19})\.([0-9a-f]{64})"\}\Z')
_PRIVATE: Final = ("account_key", "pem")
PRIVATE_FIELD: Final = "private"
"""In the records of releases, the witness can't read this field."""


def sign_record(secret: str, key: str, record: bytes, revision: int) -> bytes:
    """Return the result of `codec.dump` with its signature."""
    mac = _compute_mac(secret, key, record, revision)
    return b'%b,"signature":"%d.%b"}' % (record[:-1], revision, mac)


def strip_signature(value: bytes) -> bytes:
    """Return the record as it was before `sign_record`."""
    return _SIGNATURE.sub(b"}", value)


def is_authentic(secrets: Sequence[str], entry: StoreEntry) -> bool:
    """Whether a holder of one of these secrets has written this entry, at this key and time."""
    found = _SIGNATURE.search(entry.value)
    if found is None:
        return False
    record, revision = strip_signature(entry.value), int(found[1])
    macs = (_compute_mac(each, entry.key, record, revision) for each in secrets)
    is_timely = 0 < entry.mod_revision - revision <= WITHIN_REVISIONS
    return is_timely and any(hmac.compare_digest(each, found[2]) for each in macs)


def sign_file(secret: str, path: str, record: bytes) -> bytes:
    """Like `sign_record`, for a file.  No key of etcd has that name, so neither can stand in for the other."""
    return sign_record(secret, f"file:{path}", record, 0)


def is_signed_file(secrets: Sequence[str], path: str, content: bytes) -> bool:
    """Whether a holder of one of these secrets has signed this content for this path, at any time."""
    record = strip_signature(content)
    return any(hmac.compare_digest(sign_file(secret, path, record), content) for secret in secrets)


def encrypt_certificate_keys(secret: str, record: bytes) -> bytes:
    """Encrypt the private keys of a `Certificate`, if it asks for that."""
    data = json.loads(record)
    if not data.get("is_sealed"):
        return record
    private = {name: data.pop(name) for name in _PRIVATE} | {"order": data["attempts"].pop("order")}
    data["sealed"] = _build_cipher((secret,)).encrypt(json.dumps(private).encode()).decode()
    return codec.dump_data(data)


def decrypt_certificate_keys(secrets: Sequence[str], record: bytes) -> bytes | None:
    """The opposite of `encrypt_certificate_keys`.  None: none of these secrets opens it."""
    if b'"sealed":' not in record:
        return record
    from cryptography.fernet import InvalidToken

    try:
        data = json.loads(record)
        private = json.loads(_build_cipher(secrets).decrypt(data.pop("sealed")))
        data["attempts"]["order"] = private.pop("order")
    except InvalidToken, ValueError, TypeError, KeyError:
        return None
    return codec.dump_data(data | private)


def encrypt_private_field(secret: str, record: bytes) -> bytes:
    """Encrypt a record's `PRIVATE_FIELD`, if it has one."""
    data = json.loads(record)
    if PRIVATE_FIELD not in data:
        return record
    private = codec.dump_data(data.pop(PRIVATE_FIELD))
    return codec.dump_data(data | {"sealed": _build_cipher((secret,)).encrypt(private).decode()})


def decrypt_private_field(secrets: Sequence[str], record: bytes) -> bytes:
    """The opposite of `encrypt_private_field`, for a record that one of these secrets has signed."""
    data = json.loads(record)
    if "sealed" not in data:
        return record
    private = json.loads(_build_cipher(secrets).decrypt(data.pop("sealed")))
    return codec.dump_data(data | {PRIVATE_FIELD: private})


def _compute_mac(secret: str, key: str, record: bytes, revision: int) -> bytes:
    message = b"%b\n%d\n%b" % (key.encode(), revision, record)
    return hmac.digest(_derive_key(secret, b"sign"), message, "sha256").hex().encode()


def _build_cipher(secrets: Sequence[str]) -> MultiFernet:
    # Imported here, because it is large, and only a cluster with a web entry needs it.
    from cryptography.fernet import Fernet, MultiFernet

    keys = (base64.urlsafe_b64encode(_derive_key(each, b"seal")) for each in secrets)
    return MultiFernet([Fernet(each) for each in keys])


def _derive_key(secret: str, purpose: bytes) -> bytes:
    return hmac.digest(secret.encode(), purpose, "sha256")
