"""A file on the owner's computer with the digests that the signed record lacks.

An application's machine may be compromised, so an archive from one is used only if its digest is known.  The record
has the digest of each archive, except for the releases that an older version of Flightmode deployed.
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
"""The file's name in the cluster's directory."""


@dataclass(frozen=True, slots=True)
class KnownDigests:
    """The content of the file."""

    archives: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each release, the digests of the archives that this computer has packed, or has seen on a database node."""
    record: str = ""
    """The digest of the last record that an older version saved from this computer."""
    has_served: bool = False


@dataclass(slots=True)
class DigestFile:
    """Reads and writes the file.  If it is lost or damaged, this computer only trusts fewer archives."""

    path: Path | None
    """None in a conductor, for the staging site, and if all machines are nodes.  Nothing is stored then."""
    report: Report

    def has_archive(self, release: str, archive: bytes) -> bool:
        """Whether this archive is known to be that of the release."""
        return compute_digest(archive) in self._read().archives.get(release, ())

    def has_record(self, text: str) -> bool:
        """Whether this is the last record that an older version saved."""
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
        kept = {release: tuple(sorted(trusted)) for release, trusted in archives.items() if trusted}
        if kept != known.archives:
            self._write(replace(known, archives=kept))

    def note_record(self, record: DeployRecord) -> None:
        """Set `has_served` once the record names a release that has served."""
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
