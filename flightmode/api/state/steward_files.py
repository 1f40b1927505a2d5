"""What the steward on this machine knows, for when etcd does not answer.

Then it has the alert book in a file, and looks for what people answer in another one.
"""

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.alert.book import Book
from flightmode.alert.offline import OfflineBook
from flightmode.alert.requests import ANSWER, COPY, LOOKS, Acknowledgement
from flightmode.errors import FlightmodeError
from flightmode.pki.files import make_directory, write_private
from flightmode.store import codec

_LOOKED_S: Final = 60.0
"""It looks every five seconds, and several addresses may let it wait meanwhile."""


@dataclass(frozen=True, slots=True)
class Beside:
    """The steward's directory."""

    room: Path

    def book(self) -> Book | None:
        """None: it has none that can be read."""
        try:
            return codec.load(Book, (self.room / COPY).read_bytes())
        except (OSError, FlightmodeError):
            return None

    def copy(self, node: str) -> OfflineBook | None:
        """The same for the steward of another node.  `node`: this one."""
        try:
            written_s = (self.room / COPY).stat().st_mtime
        except OSError:
            return None
        book = self.book()
        return None if book is None else OfflineBook(node, written_s, book)

    def speaks(self) -> bool:
        """Whether it could alert people: it has looked lately, and its messages leave."""
        try:
            looked_s = (self.room / LOOKS).stat().st_mtime
        except OSError:
            return False
        return abs(time.time() - looked_s) < _LOOKED_S

    def leave(self, answer: Acknowledgement) -> None:
        """The steward takes it at its next look."""
        make_directory(self.room)
        path = self.room / ANSWER
        try:
            before = codec.load(Acknowledgement, path.read_bytes())
        except (OSError, FlightmodeError):
            before = None
        write_private(path, codec.dump(answer.after(before)))
