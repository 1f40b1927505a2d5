"""Keeps aiohttp from loading the public CAs in programs that call only the cluster's own servers."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_BUNDLE: Final = "SSL_CERT_FILE"


@contextmanager
def hide_public_authorities() -> Iterator[None]:
    """Hide the machine's file of CAs while aiohttp is imported.

    aiohttp would parse it twice, which takes 2 MB and delays the start.  Its default context still
    verifies, and finds a CA only in OpenSSL's directory.  Later contexts and children get the file.
    """
    before = os.environ.get(_BUNDLE)
    os.environ[_BUNDLE] = os.devnull
    try:
        yield
    finally:
        if before is None:
            del os.environ[_BUNDLE]
        else:
            os.environ[_BUNDLE] = before
