"""Restores the backups into an empty node, from which its agent starts a new cluster (B4).

The first cluster may still run, or come back.  So the new one gets its own system identifier and
its own stanza.  Only if etcd has survived is it the same cluster, because etcd allows one leader.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import tzinfo
from functools import partial
from typing import Final

from flightmode.backups.pgbackrest.ancestry import ANCESTRY_FILE, dump_ancestry, read_ancestry
from flightmode.backups.rules.stanzas import new_cluster_ancestry
from flightmode.backups.rules.time_parsing import format_full_time
from flightmode.errors import BeforeUpgrade, DataDirNotEmpty, StoreError
from flightmode.model.backups.stanza import Ancestry, ClusterOrigin
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.operations.backups.choose_stanza import StanzaChooser
from flightmode.operations.backups.parse_time import local_zone
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.backups.skip_later_ids import repair_unlogged_sequences
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir.system_identifier import change_system_identifier
from flightmode.postgres.settings import STARTED, PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.shell_template import sh
from flightmode.store import codec, keys
from flightmode.store.port import Store

_REPAIR_FIRST: Final = (
    "planned backups need a first storage that works: check it with `flightmode backup list`. If it is gone for good, "
    "make the second one the first now: flightmode explain storage-is-gone"
)


@dataclass(frozen=True, slots=True)
class RestoredDatabase:
    """The restored data in this node's data directory."""

    source: str
    """The stanza that it came from."""
    stanza: str
    """The stanza that it will write to."""
    restored_wall_s: float
    """The time of its last commit."""
    lost: Sequence[str] = ()
    """The clusters that were made from `source` too, and never finished a backup."""
    leader: str | None = None
    """The leader in etcd, if etcd has survived."""
    storage_notes: Sequence[str] = ()
    """What the operator must know about the two storages."""
    used_witness: bool = False
    witness_note: str | None = None
    """What the witness has added, or why it has added nothing."""

    def describe(self, zone: tzinfo) -> list[str]:
        """Say what was restored, so that the operator knows what to reconcile."""
        last = format_full_time(self.restored_wall_s, zone)
        found = [f"restored the backups of {self.source} up to {last}: later changes are missing"]
        found += [] if self.witness_note is None else [self.witness_note]
        found += [f"{each} never finished a backup: its changes are missing" for each in self.lost]
        found += self.storage_notes
        if self.leader is not None:
            return [*found, f"etcd still knows the cluster, and names {self.leader} as its leader"]
        return [*found, f"the new cluster stores its own backups as {self.stanza}"]


async def read_cluster_state(store: Store, cluster: str) -> ClusterState | None:
    """Return the cluster's state in etcd.  None if there is none, or etcd is silent.

    A new etcd is silent until its other members run.  Silence leads to a new identity, which can't
    harm any backup.
    """
    key = keys.state(cluster)
    try:
        return codec.load_from_snapshot(ClusterState, await store.read(key), key)
    except StoreError:
        return None


async def restore_into_empty_node(
    doing: NodeRestore, choosing: StanzaChooser, wall_s: float | None, known: ClusterState | None
) -> RestoredDatabase:
    """Restore into this node's empty data directory.  May be repeated until PostgreSQL starts.

    The data directory appears in one rename, after the restore is proven.  `known` is the state in
    etcd.  Raises DataInTheWay, and what `NodeRestore` and `StanzaChooser` raise.
    """
    stanzas, scratch = choosing.stanzas, doing.scratch
    if known is None and (done := _find_earlier_restore(choosing, wall_s)) is not None:
        return done
    scratch.check_data_dir_empty()
    if known is None:
        source, lost = await choosing.choose_for_new_cluster(wall_s)
    else:
        source, lost = await choosing.choose_for_known_cluster(known.system_identifier, wall_s), ()
    _check_major_version(source, await stanzas.read_major_version(source), scratch.own_major)
    chosen = await choosing.open_stanza(source, None if known is None else known.system_identifier)
    reading = replace(doing.with_backups(chosen), reported=None if known is None else doing.reported)
    restored = await reading.start_scratch_server(wall_s)
    notes = (*restored.storage_notes, *((_REPAIR_FIRST,) if restored.is_first_unusable else ()))
    made = RestoredDatabase(source, source, restored.wall_s, lost, storage_notes=notes)
    made = replace(made, used_witness=restored.used_witness, witness_note=restored.witness_note)
    try:
        # The newest moment leaves no WAL behind, unless the operator has given some up.
        if wall_s is not None or doing.accepts_lost_commits:
            await (await reading.find_later_ids(wall_s)).advance_running_copy()
        else:
            await repair_unlogged_sequences(scratch, doing.report)
        if known is not None:
            await scratch.move_into_data_dir()
            return replace(made, leader=known.leader)
        parent = read_ancestry(scratch.data_dir, stanzas.name)
        recorded = await stanzas.read_ancestry(ClusterOrigin(source))
        if any(each.sealed_passphrase for each in recorded):
            # The data knows nothing of the stanzas that new passphrases have begun.
            parent = recorded
        birth = new_cluster_ancestry(parent, time.time(), restored.wall_s, wall_s)[-1]
        ancestry = (
            *parent,
            replace(birth, parent_identifier=chosen.system_identifier, used_second=restored.used_second),
        )
        await scratch.move_into_data_dir(partial(_assign_new_identity, ancestry))
        return replace(made, stanza=ancestry[-1].stanza)
    finally:
        await scratch.remove()


def _check_major_version(source: str, theirs: int | None, ours: int) -> None:
    """Raise BeforeUpgrade unless this node is set up for the version that wrote the backups."""
    if theirs not in (None, ours):
        text = (
            f"the backups of {source} are from PostgreSQL {theirs}, but flightmode.toml names "
            f"{ours}: set postgres_major = {theirs}, and run the command again"
        )
        raise BeforeUpgrade(text, hint="sensible-editor flightmode.toml")


async def _assign_new_identity(ancestry: Ancestry, copy: PostgresConfig) -> None:
    """Give the stopped copy its identity.  pgBackRest then refuses its WAL in any other stanza."""
    await change_system_identifier(copy)
    path = copy.data_dir / ANCESTRY_FILE
    await asyncio.to_thread(durable_file_operations.write_durably, copy, path, dump_ancestry(ancestry))
    await asyncio.to_thread(durable_file_operations.remove, copy.data_dir / STARTED)


def _find_earlier_restore(choosing: StanzaChooser, wall_s: float | None) -> RestoredDatabase | None:
    """Return the result of an earlier run whose data has never been used.

    Raises DataInTheWay if that run restored something else.
    """
    *ancestors, birth = choosing.stanzas.read_local_ancestry()
    data_dir = choosing.stanzas.data_dir
    if birth.restored_wall_s is None or path_exists(data_dir / STARTED):
        return None
    source = ancestors[-1].stanza
    if birth.asked_wall_s != wall_s or choosing.named not in (None, source):
        text = (
            f"an earlier run with other options has restored {source} up to "
            f"{format_full_time(birth.restored_wall_s, local_zone())}. To keep that data, run `flightmode "
            f"provision` without --from-backup. To restore again, first delete {data_dir}"
        )
        raise DataDirNotEmpty(text, hint=sh(t"ls {data_dir}"))
    return RestoredDatabase(source, birth.stanza, birth.restored_wall_s)
