"""Reads and creates the file `secrets/order-key`."""

import hmac
import os.path
from pathlib import Path

from flightmode.errors import FileMissing
from flightmode.model.cluster.signing_keys import ACCEPT_UNSIGNED, ORDER_KEY, OrderKeys, parse_order_keys
from flightmode.path_exists import path_exists
from flightmode.pki.passwords import generate_secret
from flightmode.pki.private_files import read_private_text, write_private


def read_order_keys(secrets_dir: Path) -> OrderKeys:
    """Read the file, which has at least one key.  Raises FileMissing, FileUnsafe."""
    path = secrets_dir / ORDER_KEY
    order_keys = parse_order_keys(read_private_text(path))
    if not order_keys.keys:
        raise FileMissing(f"{path} has no key. Copy it from a database node that has one")
    return order_keys


def read_or_create_order_keys(home: Path) -> OrderKeys:
    """Return the keys of the cluster's directory.  One that was saved before orders were signed gets its first key.

    That key follows from the CA's key, so that two copies of the directory create the same one.
    If the directory's old cluster still runs, its upgrade to 0.3.0 signs the stored records only at `ACCEPT_UNSIGNED`.
    Raises FileMissing, FileUnsafe.
    """
    path = home / "secrets" / ORDER_KEY
    if not os.path.lexists(path):
        authority = home / "ca" / "ca.key"
        seed = read_private_text(authority) if path_exists(authority) else generate_secret()
        key = hmac.digest(seed.encode(), b"flightmode order key", "sha256").hex()
        write_private(path, f"{key}\n{ACCEPT_UNSIGNED}\n")
    return read_order_keys(path.parent)
