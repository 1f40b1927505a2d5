"""Shares the TLS contexts that check servers outside the cluster.

A context with the public authorities takes 0.8 MB.  Python's collector does not know that size, so it
lets hundreds pile up if each request makes its own.
"""

import os
import ssl
from functools import lru_cache
from pathlib import Path


def load_trusted_authorities(ca_file: Path | None = None) -> ssl.SSLContext:
    """Return a context that trusts `ca_file`, or else the machine's authorities, as they are now.  Don't change it.

    Raises OSError.
    """
    defaults = ssl.get_default_verify_paths()
    paths = (defaults.cafile, defaults.capath) if ca_file is None else (ca_file,)
    found = (os.stat(each) for each in paths if each)
    return _build_context(ca_file, tuple((each.st_ino, each.st_size, each.st_ctime_ns) for each in found))


def accept_private_authorities(context: ssl.SSLContext) -> ssl.SSLContext:
    """Make the context judge certificates as curl and pgBackRest do, and return it.

    Python's default demands extensions that a trusted authority lacks if `openssl req -x509` has made it.
    """
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


@lru_cache(maxsize=4)
def _build_context(ca_file: Path | None, _file_versions: object) -> ssl.SSLContext:
    return accept_private_authorities(ssl.create_default_context(cafile=ca_file))
