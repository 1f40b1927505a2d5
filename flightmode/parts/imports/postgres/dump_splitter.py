"""Splits the SQL script of pg_dump into its entries, while it arrives.  Pure.

The script stays bytes, because it has the database's encoding.
"""

import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

_HEADER: Final = re.compile(rb"-- (?:Data for )?Name: (.*); Type: ([A-Z ]+); Schema: (.*); Owner: .*\n")
_END: Final = b"-- PostgreSQL database dump complete\n"
_OPENING: Final = re.compile(rb"""--|"|(?<![\w$])(?:E'|\$[\w\x80-\xff]*\$)|'""")
_IN_ESCAPES: Final = re.compile(rb"(?:[^'\\]|\\.|'')*+'", re.DOTALL)
_FOR_TABLES: Final = re.compile(
    rb"^SET (?:default_tablespace = ''|default_table_access_method = heap);\n\n", re.MULTILINE
)
"""These lines follow whichever object precedes the first table, and are no part of it."""
BEFORE: Final = "BEFORE"
AFTER: Final = "AFTER"
"""The kinds of what comes before the first entry, and after the last one."""


@dataclass(frozen=True, slots=True)
class DumpSection:
    """The statements for one object, with the comment that precedes them."""

    kind: str
    schema: bytes
    name: bytes
    text: bytes

    @property
    def label(self) -> str:
        """Its name for a message."""
        name = self.name if self.schema == b"-" else self.schema + b"." + self.name
        return f"{self.kind.lower()} {name.decode(errors='backslashreplace')}"


class DumpSplitter:
    """Yields entries.  The rows of a COPY come as plain bytes, after the entry with the COPY.

    It follows the quotes, so that a function's body or a row can't pass for a header.
    """

    def __init__(self) -> None:
        self._header = (BEFORE, b"-", b"")
        self._lines = list[bytes]()
        self._rest = list[bytes]()
        self._quote = b""
        self._is_in_rows = False

    def feed(self, data: bytes) -> Iterator[DumpSection | bytes]:
        """Take the next piece of the script."""
        whole, newline, rest = data.rpartition(b"\n")
        if not newline:
            self._rest.append(rest)
            return
        text, self._rest, at = b"".join((*self._rest, whole, newline)), [rest], 0
        while at < len(text):
            if self._is_in_rows:
                end = at if text.startswith(b"\\.\n", at) else text.find(b"\n\\.\n", at) + 1
                self._is_in_rows = not text.startswith(b"\\.\n", end) or end < at
                end = len(text) if self._is_in_rows else end + 3
                yield text[at:end]
            else:
                end = text.index(b"\n", at) + 1
                yield from self._process_line(text[at:end])
            at = end

    def close(self) -> DumpSection:
        """Return the last entry."""
        self._lines += self._rest
        return self._finish_entry()

    def _process_line(self, line: bytes) -> Iterator[DumpSection]:
        if not self._quote and (found := _HEADER.fullmatch(line)):
            yield self._finish_entry()
            self._header = (found[2].decode(), found[3], found[1])
        elif not self._quote and line == _END:
            yield self._finish_entry()
            self._header = (AFTER, b"-", b"")
        self._lines.append(line)
        self._track_quote_state(line)
        if self._header[0] == "TABLE DATA" and not self._quote and line.endswith(b"FROM stdin;\n"):
            yield self._finish_entry()
            self._header, self._is_in_rows = ("", b"-", b""), True

    def _finish_entry(self) -> DumpSection:
        text, self._lines = b"".join(self._lines), []
        return DumpSection(*self._header, text)

    def _track_quote_state(self, line: bytes) -> None:
        at = 0
        while True:
            if self._quote == b"E'":
                if not (closing := _IN_ESCAPES.match(line, at)):
                    return
                at = closing.end()
            elif self._quote:
                if (at := line.find(self._quote, at)) < 0:
                    return
                at += len(self._quote)
            opening = _OPENING.search(line, at)
            if opening is None or opening[0] == b"--":
                self._quote = b""
                return
            self._quote, at = opening[0], opening.end()


def hash_entries(script: bytes) -> dict[str, str]:
    """Return a hash of each object's statements in a dump without rows."""
    splitter, texts = DumpSplitter(), dict[str, list[bytes]]()
    for each in (*splitter.feed(script), splitter.close()):
        if isinstance(each, DumpSection) and each.kind not in (BEFORE, AFTER):
            texts.setdefault(each.label, []).append(_FOR_TABLES.sub(b"", each.text))
    return {label: hashlib.sha256(b"".join(sorted(parts))).hexdigest()[:12] for label, parts in texts.items()}
