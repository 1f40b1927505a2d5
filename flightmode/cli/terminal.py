"""Standard output and standard error, with control characters escaped."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from rich.console import Console, ConsoleOptions, ConsoleRenderable, RenderHook
from rich.segment import Segment
from rich.text import Text

from flightmode.model.printable import printable


@dataclass(frozen=True, slots=True)
class _Harmless:
    """Wraps a renderable, and escapes the unprintable characters in its text."""

    inner: ConsoleRenderable

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        for segment in console.render(self.inner, options):
            # Rich keeps its own colours and cursor moves apart from the text, so they survive.
            yield (
                segment
                if segment.control
                else Segment(printable(segment.text, keep="\n"), segment.style)
            )


class _Guard(RenderHook):
    def process_renderables(self, renderables: list[ConsoleRenderable]) -> list[ConsoleRenderable]:
        return [_Harmless(each) for each in renderables]


class _Terminal(Console):
    def print(self, *objects: Any, soft_wrap: bool | None = None, **how: Any) -> None:
        """Print, and leave the wrapping of text to the terminal.

        Rich would insert line breaks, which break a command that the user copies.
        """
        words = all(isinstance(each, str | Text) for each in objects)
        super().print(*objects, soft_wrap=words if soft_wrap is None else soft_wrap, **how)


def _console(*, stderr: bool) -> Console:
    # Markup is off, because rich would take a name in brackets for a style.
    made = _Terminal(stderr=stderr, highlight=False, markup=False)
    made.push_render_hook(_Guard())
    return made


out: Final = _console(stderr=False)
err: Final = _console(stderr=True)
