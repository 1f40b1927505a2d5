"""Reads and creates the file `secrets/order-key`."""

import hmac
from pathlib import Path

from flightmode.errors import FileMissing
from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys, parse_order_keys
from flightmode.pki.passwords import generate_secret
from flightmode.pki.private_files import read_private_text, write_private


def read_order_keys(secrets_dir: Path) -> OrderKeys:
    """Read the file.  A cluster from before it has no key.  Raises FileMissing, FileUnsafe."""
    path = secrets_dir / ORDER_KEY
    try:
        path.lstat()
    except FileNotFoundError:
        return OrderKeys(accepts_unsigned=True)
    except OSError as wrong:
        raise FileMissing(f"{path} can't be read: {wrong.strerror}") from None
    found = parse_order_keys(read_private_text(path))
    if not found.keys:
        raise FileMissing(f"{path} has no key. Copy it from a database node that has one")
    return found


def refuses_unsigned(secrets_dir: Path) -> bool:
    """Whether the cluster's upgrade to signed orders is complete.  Raises like the reading."""
    return not read_order_keys(secrets_dir).accepts_unsigned


def read_or_create_order_keys(home: Path) -> OrderKeys:
    """Return the keys of the cluster's directory, and give an older directory its first one.

    That key follows from the CA's key, so that two copies of the directory create the same one.
    Raises FileMissing, FileUnsafe.
    """
    found, authority = read_order_keys(home / "secrets"), home / "ca" / "ca.key"
    if found.keys:
        return found
    seed = read_private_text(authority) if authority.exists() else generate_secret()
    key = hmac.digest(seed.encode(), b"flightmode order key", "sha256").hex()
    created = OrderKeys((key,), accepts_unsigned=True)
    write_private(home / "secrets" / ORDER_KEY, created.render_file())
    return created
