"""Standard output and standard error: control characters are escaped, and text fits the width.

Whatever `out` and `err` print is wrapped as `line_wrap.py` describes.  Print with `soft_wrap=True` what
must stay as it is, such as SQL.  Use `HangingText` to choose the indent of the continued lines.
"""

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from rich.console import (
    Console,
    ConsoleDimensions,
    ConsoleOptions,
    ConsoleRenderable,
    Group,
    RenderableType,
    RenderHook,
)
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from flightmode.cli.line_wrap import wrap_line
from flightmode.model.text.printable import escape_unprintable

PIPED_COLUMNS: Final = 80


def is_wrapping_enabled() -> bool:
    """Whether text is wrapped.  `FLIGHTMODE_WRAP=0` keeps each sentence on one line, for grep."""
    return os.environ.get("FLIGHTMODE_WRAP") != "0"


def _escape_segments(segments: Iterable[Segment]) -> Iterator[Segment]:
    for each in segments:
        # Rich keeps its own colours and cursor moves apart from the text, so they survive.
        yield (each if each.control else Segment(escape_unprintable(each.text, keep="\n"), each.style))


@dataclass(frozen=True, slots=True)
class HangingText:
    """A text whose continued lines are indented by `hang` cells, or as `wrap_line` chooses."""

    text: Text
    hang: int | None = None

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        whole = options.update(no_wrap=True, overflow="ignore")
        segments = _escape_segments(console.render(self.text, whole))
        if options.no_wrap or not is_wrapping_enabled():
            yield from segments
            return
        text = Text.assemble(*((each.text, each.style or "") for each in segments))
        lines = text.split("\n", allow_blank=True)
        broken = (part for each in lines for part in wrap_line(each, options.max_width, self.hang))
        yield from Text("\n").join(broken).render(console)


def fit_to_width(renderable: RenderableType) -> RenderableType:
    """Make text wrap without breaking commands, and make tables fold a long cell, not cut it."""
    if isinstance(renderable, Group):
        return Group(*map(fit_to_width, renderable.renderables))
    if isinstance(renderable, Table):
        for column in renderable.columns:
            column.overflow = "fold"
    return HangingText(renderable) if isinstance(renderable, Text) else renderable


@dataclass(frozen=True, slots=True)
class FoldedRenderable:
    """A picture for `Live`, which would cut off the end of a command that is too wide."""

    inner: RenderableType

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        width = options.max_width
        for line in Segment.split_lines(console.render(fit_to_width(self.inner), options)):
            cuts = range(width, Segment.get_line_length(line) + width, width)
            for part in Segment.divide(line, cuts or [0]):
                yield from (*part, Segment.line())


@dataclass(frozen=True, slots=True)
class _EscapedRenderable:
    """Wraps a renderable, and escapes the unprintable characters in its text."""

    inner: RenderableType

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        return _escape_segments(console.render(self.inner, options))


class _EscapingHook(RenderHook):
    def process_renderables(self, renderables: list[ConsoleRenderable]) -> list[ConsoleRenderable]:
        return [_EscapedRenderable(fit_to_width(each)) for each in renderables]


class _Terminal(Console):
    def print(self, *objects: Any, crop: bool = False, **how: Any) -> None:
        """Print, and leave a command that is wider than the terminal to the terminal."""
        super().print(*objects, crop=crop, **how)

    @property
    def size(self) -> ConsoleDimensions:
        """The terminal's size.  For a pipe, rich would measure the terminal of another stream."""
        found, chosen = super().size, os.environ.get("COLUMNS", "")
        if chosen.isascii() and chosen.isdigit() and int(chosen):
            return found._replace(width=int(chosen))
        return found if self.is_terminal else found._replace(width=PIPED_COLUMNS)

    @size.setter
    def size(self, new_size: tuple[int, int]) -> None:
        self.width, self.height = new_size


def make_console(*, stderr: bool) -> Console:
    # Rich would take a name in brackets for a style, and one between colons for an emoji.
    made = _Terminal(stderr=stderr, highlight=False, markup=False, emoji=False)
    made.push_render_hook(_EscapingHook())
    return made


out: Final = make_console(stderr=False)
err: Final = make_console(stderr=True)
