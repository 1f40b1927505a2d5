"""Tells a missing file from one that can't be examined.

Since Python 3.14, `Path.exists` answers False after any error.  A damaged disk or a lost permission would then
pass for an empty data directory, a missing marker or an empty list of revoked certificates.
"""

import errno
from pathlib import Path
from typing import Final

_MISSING: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    """Whether the path leads to a file or a directory.  Raises OSError if that is unknown."""
    try:
        path.stat()
    except OSError as failure:
        if failure.errno not in _MISSING:
            raise
        return False
    return True
