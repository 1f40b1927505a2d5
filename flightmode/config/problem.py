"""One mistake in flightmode.toml, described so that the user can fix it."""

from dataclasses import dataclass

from flightmode.model.text.printable import escape_unprintable


@dataclass(frozen=True, slots=True)
class ConfigProblem:
    """A mistake: the setting's path, a message that says what is allowed, and the line number."""

    path: str
    """The dotted path, like `timing.ttl_s`.  Empty if the mistake concerns the whole file."""
    text: str
    line: int | None = None

    def __str__(self) -> str:
        where = "" if self.line is None else f" (line {self.line})"
        return escape_unprintable(f"{self.path or 'flightmode.toml'}{where}: {self.text}")
