"""Decides whether the two storages together restore a longer history than either does alone (B1)."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from flightmode.backup.choose_storage import StorageLooks, StorageRole, keep_own_foreign_gaps
from flightmode.backup.storage_copy import build_storage_copy
from flightmode.backup.timeline_lineage import newest_lineage
from flightmode.model.backups.backup_archive import ArchiveGapCause, BackupCatalog, Lineage, StoredFile
from flightmode.model.wal.longest_history import find_longest_history


@dataclass(frozen=True, slots=True)
class StorageJoin:
    """The storage `role` gives the backup, and the other one gives the segments in `borrowed`."""

    role: StorageRole
    borrowed: Mapping[str, StoredFile]
    lineage: Lineage


def plan_storage_join(looks: StorageLooks) -> StorageJoin | None:
    """Plan a restore from both storages.  None: one is as good, or their WAL may be of two servers."""
    read = {role: each for role, each in looks.items() if isinstance(each, BackupCatalog)}
    # A storage without a backup does not know the size of a segment.
    size = next((each.contents.segment_bytes for each in read.values() if each.contents.complete), None)
    if len(read) < 2 or size is None or not _have_one_writer(*read.values()):
        return None
    sized = {role: replace(x, contents=replace(x.contents, segment_bytes=size)) for role, x in read.items()}
    copies = [build_storage_copy(role, each) for role, each in sized.items()]
    both = find_longest_history(copies)
    if both.base_copy is None or any(find_longest_history([each], both.history).end >= both.end for each in copies):
        return None
    role, lineage = StorageRole(both.base_copy), newest_lineage(each.lineage for each in read.values())
    assert lineage is not None
    borrowed = {name: x for name, x in read[role.other].files.items() if x.checksum and name not in read[role].files}
    return StorageJoin(role, borrowed, replace(lineage, highest=max(each.lineage.highest for each in read.values())))


def _have_one_writer(one: BackupCatalog, other: BackupCatalog) -> bool:
    gaps = (gap for each in (one, other) for branch in keep_own_foreign_gaps(each).branches for gap in branch.gaps)
    return (
        one.contents.system_identifier == other.contents.system_identifier
        and all(gap.cause is not ArchiveGapCause.FOREIGN for gap in gaps)
        and all(file.checksum == other.files.get(name, file).checksum for name, file in one.files.items())
    )
