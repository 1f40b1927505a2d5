"""What the owner's computer remembers of the releases, besides the signed record.

An application's machine may be taken over, so no other machine takes code on its word.  The record has the digest
of each archive, except for the releases that an older version of Flightmode has deployed.  Those are kept here.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.pki.private_files import write_private
from flightmode.store import codec

DIGESTS: Final = "release-digests.json"
"""Its name in the cluster's directory."""


@dataclass(frozen=True, slots=True)
class KnownDigests:
    """The content of the file."""

    archives: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Those that this computer has packed, or has seen on a database node, for each release."""
    record: str = ""
    """That of the last record that an older version has saved from this computer."""
    has_served: bool = False


@dataclass(slots=True)
class DigestFile:
    """A file that is lost or damaged only makes this computer trust less."""

    path: Path | None
    """None if no application's machine takes part.  Nothing is kept then."""
    report: Report

    def has_archive(self, release: str, archive: bytes) -> bool:
        """Whether this archive is known to be that of the release."""
        return compute_digest(archive) in self._read().archives.get(release, ())

    def has_record(self, text: str) -> bool:
        """Whether an older version has saved this record last."""
        return compute_digest(text.encode()) == self._read().record

    def has_served(self) -> bool:
        """Whether a release has ever served.  The machines forget that if all are replaced at once."""
        return self._read().has_served

    def add_archives(self, digests: Iterable[tuple[str, str]], keep: Collection[str]) -> None:
        """Add pairs of a release and a digest, and forget all releases but `keep`."""
        known = self._read()
        archives = {release: set(known.archives.get(release, ())) for release in keep}
        for release, digest in digests:
            if release in archives:
                archives[release].add(digest)
        kept = {release: tuple(sorted(found)) for release, found in archives.items() if found}
        if kept != known.archives:
            self._write(replace(known, archives=kept))

    def note_record(self, record: DeployRecord) -> None:
        """Remember it if a release has served."""
        known = self._read()
        if record.good and not known.has_served:
            self._write(replace(known, has_served=True))

    def _read(self) -> KnownDigests:
        try:
            return codec.load(KnownDigests, self.path.read_bytes()) if self.path else KnownDigests()
        except OSError, FlightmodeError:
            return KnownDigests()

    def _write(self, known: KnownDigests) -> None:
        if self.path is None:
            return
        try:
            write_private(self.path, codec.dump(known))
        except OSError as failure:
            text = f"{self.path} can't be written: {failure.strerror}."
            self.report(Caution(f"{text} A new machine may need `flightmode deploy`."))
            self.path = None


def compute_digest(content: bytes) -> str:
    """Return the SHA-256, as sha256sum prints it."""
    return hashlib.sha256(content).hexdigest()
