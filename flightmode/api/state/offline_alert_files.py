"""Reads and writes the local steward's files, for when etcd doesn't answer.

The steward then keeps the alert book in one file, and reads acknowledgements from another.
"""

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.offline import OfflineBook
from flightmode.errors import FlightmodeError
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.store import codec
from flightmode.store.alert_requests import BOOK_COPY_FILE, OFFLINE_ACK_FILE, SENDER_ALIVE_FILE, Acknowledgement

_LOOKED_S: Final = 60.0
"""The steward runs every five seconds, but may wait for several addresses in between."""


@dataclass(frozen=True, slots=True)
class StewardFiles:
    """The steward's directory."""

    room: Path

    def read_alert_book(self) -> AlertBook | None:
        """Return the steward's copy of the book, or None if it has no readable one."""
        try:
            return codec.load(AlertBook, (self.room / BOOK_COPY_FILE).read_bytes())
        except OSError, FlightmodeError:
            return None

    def export_alert_book(self, node: str) -> OfflineBook | None:
        """Return the book in the form that other nodes' stewards fetch.  `node` is this node."""
        try:
            written_s = (self.room / BOOK_COPY_FILE).stat().st_mtime
        except OSError:
            return None
        book = self.read_alert_book()
        return None if book is None else OfflineBook(node, written_s, book)

    def can_send_alerts(self) -> bool:
        """Whether the steward could alert people: it has run recently, and can deliver messages."""
        try:
            looked_s = (self.room / SENDER_ALIVE_FILE).stat().st_mtime
        except OSError:
            return False
        return abs(time.time() - looked_s) < _LOOKED_S

    def save_acknowledgement(self, answer: Acknowledgement) -> None:
        """Save an acknowledgement for the steward's next round."""
        make_private_directory(self.room)
        path = self.room / OFFLINE_ACK_FILE
        try:
            before = codec.load(Acknowledgement, path.read_bytes())
        except OSError, FlightmodeError:
            before = None
        write_private(path, codec.dump(answer.merge_with_previous(before)))
