"""Shares the TLS contexts that check servers outside the cluster.

A context with the public authorities takes 0.8 MB.  Python's collector does not know that size, so it
lets hundreds pile up if each request makes its own.
"""

import os
import ssl
from functools import lru_cache
from pathlib import Path


def load_trusted_authorities(ca_file: Path | None = None, *, is_lenient: bool = False) -> ssl.SSLContext:
    """Return a context that trusts `ca_file`, or else the machine's authorities, as they are now.  Don't change it.

    `is_lenient` accepts an authority without the extensions that Python 3.13 demands.  Raises OSError.
    """
    defaults = ssl.get_default_verify_paths()
    paths = (defaults.cafile, defaults.capath) if ca_file is None else (ca_file,)
    found = (os.stat(each) for each in paths if each)
    return _build_context(ca_file, is_lenient, tuple((each.st_ino, each.st_size, each.st_ctime_ns) for each in found))


@lru_cache(maxsize=4)
def _build_context(ca_file: Path | None, is_lenient: bool, _file_versions: object) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca_file)
    if is_lenient:
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
