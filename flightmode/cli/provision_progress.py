"""Shows the progress of `provision` in short: a line for each machine, or its phases in a pipe."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.local.progress_events import News, Provisioned, Report

_BAR_CELLS: Final = 16
_PHASES: Final = {
    "start": "starting services",
    "restart": "restarting services",
    "reboot": "rebooting",
    "fetch": "looking for compiled wheels",
}
"""By the first word of a step's title."""


def phase_of_step(step: ProvisionProgress) -> str:
    """Return the part of the work that a step belongs to."""
    if step.compiles:
        return "compiling Flightmode"
    if step.debian:
        return "installing Debian's packages"
    return _PHASES.get(step.title.partition(" ")[0], "installing files and settings")


class MachineProgress:
    """A `Report` that shortens the steps, and passes all other news on."""

    def __init__(self, console: Console, report: Report) -> None:
        self._console, self._report = console, report
        self._latest: dict[str, ProvisionProgress] = {}
        self._printed: set[str] = set()
        self._live: Live | None = None

    def __call__(self, news: News) -> None:
        if isinstance(news, ProvisionProgress):
            self._show_step(news)
        elif isinstance(news, Provisioned):
            self.close()
            self._report(news)
        else:
            # Standard error would write into the picture.
            self._hide_lines()
            self._report(news)
            self._draw_lines()

    def close(self) -> None:
        """Leave each machine's last line on the terminal."""
        if self._live is not None:
            self._hide_lines()
            for line in self._render_lines():
                self._console.print(line, soft_wrap=True)
        self._latest.clear()

    def _show_step(self, step: ProvisionProgress) -> None:
        self._latest[step.host] = step
        if not self._console.is_interactive:
            self._print_once(f"{step.host}: {phase_of_step(step)}")
        if step.said:
            self._print_once(f"{step.host}: {step.title}:\n" + _indent(step.said))
        if not self._console.is_interactive and _is_last_step(step):
            self._print_once(f"{step.host}: done")
        self._draw_lines()

    def _print_once(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            self._console.print(text)

    def _draw_lines(self) -> None:
        if not (self._latest and self._console.is_interactive):
            return
        if self._live is None:
            self._live = Live(console=self._console, auto_refresh=False, transient=True)
            self._live.start()
        self._live.update(Group(*self._render_lines()), refresh=True)

    def _hide_lines(self) -> None:
        if self._live is not None:
            self._live.stop()
            self._live = None

    def _render_lines(self) -> Iterator[Text]:
        width = max(map(len, self._latest))
        for name, step in sorted(self._latest.items()):
            done = step.number - (not step.ended)
            bar = ("#" * (_BAR_CELLS * done // max(step.of, 1))).ljust(_BAR_CELLS, ".")
            doing = "done" if _is_last_step(step) else step.title
            line = Text(escape_unprintable(f"{name:{width}}  {bar} {done:3}/{step.of:<3} {doing}"))
            line.truncate(self._console.width, overflow="ellipsis")
            yield line


def _is_last_step(step: ProvisionProgress) -> bool:
    """A machine that has compiled for the others has not begun its own steps."""
    return step.ended and step.number == step.of and not step.compiles


def _indent(text: str) -> str:
    return "\n".join(f"  {line}" for line in text.splitlines())


@contextmanager
def compact_progress(console: Console, report: Report) -> Iterator[Report]:
    """Yield a `MachineProgress`, and give the terminal back, also after an error."""
    progress = MachineProgress(console, report)
    try:
        yield progress
    finally:
        progress.close()
