"""One mistake in flightmode.toml, described so that the user can fix it."""

from dataclasses import dataclass

from flightmode.model.printable import printable


@dataclass(frozen=True, slots=True)
class Problem:
    """Where, what was found, and what is allowed there."""

    path: str
    """Dotted, as in `timing.ttl_s`; empty: the whole file."""
    text: str
    line: int | None = None

    def __str__(self) -> str:
        where = "" if self.line is None else f" (line {self.line})"
        return printable(f"{self.path or 'flightmode.toml'}{where}: {self.text}")
