"""A file that flightmode.toml names and that hosts read, such as `backup.ca_file`."""

from dataclasses import dataclass, field
from enum import Enum, auto


class FileReader(Enum):
    """The part of Flightmode that reads a file on a host."""

    BACKUPS = auto()
    STATUS_PAGE = auto()
    PROXY = auto()


@dataclass(frozen=True, slots=True)
class NamedFile:
    """The setting, and what the operator's machine has at its path."""

    keys: tuple[str, ...]
    written: str
    """The path as flightmode.toml has it."""
    reader: FileReader
    source: str
    """The absolute path on the operator's machine."""
    content: bytes | None = field(default=None, repr=False)
    """The text in UTF-8, or None if the file is missing or has a problem."""
    problem: str = ""
    """Why a file that exists can't be used."""

    @property
    def setting_name(self) -> str:
        return ".".join(self.keys)
