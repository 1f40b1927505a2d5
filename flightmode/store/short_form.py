"""Converts a record between its whole form and its short form.  Pure.

Each change of primary lengthens `TimelineHistory.ancestors`.  The short form has the SHA-256 of each
long list in the list's place.  That is a string, so no release can decode it as a shorter history.

The patterns can't match inside a text, because JSON escapes the quotes there.
"""

import hashlib
import re
from functools import lru_cache
from typing import Final

_LONG_LIST: Final = re.compile(rb'"ancestors":(\[[^\]\n]{256,}\])')
_DIGEST: Final = re.compile(rb'"ancestors":("[0-9a-f]{64}")')
_HISTORY: Final = re.compile(rb'"history":\{"timeline":\d+,"ancestors":(?:"[0-9a-f]{64}"|\[[^\]]+\])\}')
_FIELD: Final = b'"ancestors":'
_MARK: Final = b',"reads_short":true}'


def shorten_record(record: bytes) -> tuple[bytes, bytes]:
    """Return the short form, and the lists that it names, one on each line."""
    lists = b"\n".join(sorted(set(_LONG_LIST.findall(record))))
    return _LONG_LIST.sub(lambda found: _FIELD + _compute_digest(found[1]), record), lists


def expand_record(record: bytes, lists: bytes) -> bytes:
    """The opposite of `shorten_record`.  A digest without its list stays, and keeps the record unreadable."""
    return _DIGEST.sub(lambda found: _FIELD + _index_lists(lists).get(found[1], found[1]), record)


def add_mark(member: bytes) -> bytes:
    """Say in a member's record that its node reads the short form.  Without it, 0.3.0 writes whole records."""
    return member[:-1] + _MARK if member.startswith(b'{"v":') and member.endswith(b"}") else member


def strip_mark(member: bytes) -> bytes:
    return member.removesuffix(_MARK) + b"}" if member.endswith(_MARK) else member


def strip_history(member: bytes) -> bytes:
    """Make the history unknown if it has ancestors."""
    return _HISTORY.sub(b'"history":null', strip_mark(member))


@lru_cache(maxsize=8)
def _index_lists(lists: bytes) -> dict[bytes, bytes]:
    return {_compute_digest(each): each for each in lists.splitlines()}


def _compute_digest(ancestors: bytes) -> bytes:
    return b'"%b"' % hashlib.sha256(ancestors).hexdigest().encode()
