"""Breaks a line of text at a given width, but never inside a command, a path or a URL.  Pure."""

import re
from collections.abc import Iterator
from typing import Final

from rich.cells import cell_len
from rich.text import Text

_PROGRAMS: Final = (
    "flightmode|sudo|systemctl|journalctl|apt-get|runuser|psql|ssh|ssh-[a-z]+|sensible-editor|"
    "chmod|chown|rm|ls|df|du|ss|pip|uv"
)
_REMEDY: Final = re.compile(r"^\s*(?:hint|(?:type|next)(?:, on \S+)?): +(\S.*)")
_COMMAND: Final = re.compile(
    rf"""(?: ^\s* (?:\d+\.\ |-\ )? | :\ + )
         ( (?:/\S*/)? (?:{_PROGRAMS})\  (?: '[^']*' | "[^"]*" | (?![.;,]\ |\ [ (]) . )+ )""",
    re.VERBOSE,
)
"""A known program, or its path, at the start of a line or after a colon, up to the end of its sentence."""
_EDIT: Final = re.compile(r"^ {4,}((?:or |or better: )?(?:\[[a-z.]+\] |in (?:the )?\S+: |\S+: \w+=).*)")
"""An indented line for a table of flightmode.toml, for the project's code or for a file of variables."""
_QUOTED: Final = re.compile(r"(`[^`]+`)")
_LABEL: Final = re.compile(r"\s*(?:-|->|\d+\.) |.{0,24}\S {2,}(?=\S)")
"""A bullet, or the first columns of a row."""


def wrap_line(line: Text, width: int, hang: int | None = None) -> list[Text]:
    """Break one line into lines of at most `width` cells.

    `hang` is the indent of all lines but the first.  By default they start below the text that
    follows a bullet or a column, or else two cells deeper than the first.  They never start left of an indented text.
    A command or a word that is wider than `width` stays whole, so that it can be copied.
    """
    plain = line.plain
    if cell_len(plain) <= width:
        return [line]
    if hang is not None and (margin := re.match(r" +(- )?", plain)):
        hang = max(hang, margin.end())
    hang = min(_hanging_indent(plain) if hang is None else hang, width // 2)
    lines: list[Text] = []
    begin, end, indent = 0, 0, 0
    for start, stop in _word_spans(plain):
        if end and indent + cell_len(plain[begin:stop]) > width:
            lines.append(Text(" " * indent) + line[begin:end])
            begin, indent = start, hang
            if hang + cell_len(plain[start:stop]) > width:
                indent = min(hang, 4)
        end = stop
    return [*lines, Text(" " * indent) + line[begin:end]]


def _hanging_indent(plain: str) -> int:
    label = _LABEL.match(plain)
    return cell_len(label[0]) if label else len(plain) - len(plain.lstrip()) + 2


def _word_spans(plain: str) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each word.  A command counts as one word."""
    patterns = (_REMEDY, _COMMAND, _EDIT, _QUOTED)
    whole = [found.span(1) for each in patterns for found in each.finditer(plain)]
    start = None
    for word in re.finditer(r"\S+", plain):
        start = word.start() if start is None else start
        if not any(begin < word.end() < end for begin, end in whole):
            yield start, word.end()
            start = None
    if start is not None:
        yield start, len(plain.rstrip())
