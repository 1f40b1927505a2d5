"""Imports aiohttp for a process that verifies only the cluster's own certificates.

At its import, aiohttp builds two default TLS contexts, and reads all public authorities into each.  That takes over
2 MB, although each request within the cluster brings its own context.
"""

import os
from importlib import import_module
from typing import Final

_BUNDLE: Final = "SSL_CERT_FILE"


def import_aiohttp_without_public_authorities() -> None:
    """Hide their bundle from that import only.  Call it before anything else imports aiohttp or starts a thread."""
    bundle = os.environ.get(_BUNDLE)
    os.environ[_BUNDLE] = os.devnull
    try:
        import_module("aiohttp")
    finally:
        if bundle is None:
            del os.environ[_BUNDLE]
        else:
            os.environ[_BUNDLE] = bundle
