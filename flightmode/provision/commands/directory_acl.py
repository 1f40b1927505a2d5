"""Gives one more user rights to the current directory.  It runs as root, on the host.

Everybody else keeps the same rights.  A host may lack `setfacl`, so this needs only the standard
library.  Sources: acl(5), and Linux's posix_acl_xattr.h.
"""

import errno
import os
import pwd
import struct
import sys

_ATTRIBUTE = "system.posix_acl_access"
_VERSION, _ENTRY, _NO_ID = struct.pack("<I", 2), struct.Struct("<HHI"), 0xFFFFFFFF
_OWNER, _NAMED_USER, _GROUP, _MASK, _OTHERS = 1, 2, 4, 16, 32


def allow_user(user: str, rights: int) -> None:
    """Add these rights, given as one digit of a mode.  Raises OSError."""
    entries = _read_entries()
    mask = entries.get((_MASK, _NO_ID), entries[_GROUP, _NO_ID])
    # The wider mask must open nothing to those whom the old one has limited.
    entries |= {key: bits & mask for key, bits in entries.items() if _OWNER < key[0] < _MASK}
    named = (_NAMED_USER, pwd.getpwnam(user).pw_uid)
    entries |= {named: entries.get(named, 0) | rights, (_MASK, _NO_ID): mask | rights}
    packed = (_ENTRY.pack(tag, bits, who) for (tag, who), bits in sorted(entries.items()))
    os.setxattr(".", _ATTRIBUTE, _VERSION + b"".join(packed))


def _read_entries() -> dict[tuple[int, int], int]:
    try:
        packed = os.getxattr(".", _ATTRIBUTE).removeprefix(_VERSION)
    except OSError as wrong:
        if wrong.errno != errno.ENODATA:
            raise
        mode, shifts = os.stat(".").st_mode, {_OWNER: 6, _GROUP: 3, _OTHERS: 0}
        return {(tag, _NO_ID): mode >> shift & 7 for tag, shift in shifts.items()}
    return {(tag, who): bits for tag, bits, who in _ENTRY.iter_unpack(packed)}


if __name__ == "__main__":
    allow_user(sys.argv[1], int(sys.argv[2]))
