"""One look at the repository joins its record, its .history files and the leader's report."""

from pathlib import Path

import pytest

from flightmode.backups.port import read_catalog
from flightmode.backups.rules.lineage import INITIAL_LINEAGE
from flightmode.backups.unmarked_forced_failovers import read_forced_failovers
from flightmode.model.backups.backup_archive import Lineage, LineageBranch
from flightmode.model.cluster.cluster_state import LeaderChange
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch, history_file_name
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.repository import MemoryArchive, MemoryRepository
from simulator.memory.store import MemoryCluster, MemoryStore

TWO = TimelineHistory(2, (TimelineSwitch(1, Lsn.parse("0/5000000")),))


def archive(reason: str, recorded: Lineage | None = None) -> MemoryArchive:
    repository = MemoryRepository(owner="1", lineages={} if recorded is None else {1: recorded})
    repository.stored[history_file_name(2)] = (f"1\t0/5000000\t{reason}\n\n".encode(), 100.0)
    return MemoryArchive(repository, "1", Path("unused"), lambda: 0.0)


@pytest.mark.parametrize(
    ("reason", "branches"),
    [
        ("no recovery target specified", (LineageBranch(TWO),)),
        (
            "before 2026-12-21 14:03:07+00",
            (LineageBranch(TimelineHistory(1)), LineageBranch(TWO, 100.0)),
        ),
    ],
)
async def test_without_a_record_the_reason_tells_a_failover_from_a_restore(
    reason: str, branches: tuple[LineageBranch, ...]
) -> None:
    catalog = await read_catalog(archive(reason))
    assert (catalog.lineage, catalog.recorded) == (Lineage(branches, 2), None)


async def test_a_timeline_that_the_record_has_rejected_is_not_judged_again() -> None:
    recorded = Lineage(INITIAL_LINEAGE.branches, highest=2)
    catalog = await read_catalog(archive("switch", recorded))
    assert catalog.lineage == catalog.recorded == recorded


async def test_a_report_that_knows_more_replaces_the_record() -> None:
    reported = Lineage((LineageBranch(TWO, newest_wall_s=200.0),), 2)
    catalog = await read_catalog(archive("switch", INITIAL_LINEAGE), known=(None, reported))
    assert (catalog.lineage, catalog.recorded) == (reported, INITIAL_LINEAGE)


@pytest.mark.parametrize(("forced_s", "count"), [(99.0, 2), (130.0, 2), (-5000.0, 2), (900.0, 1)])
async def test_a_forced_failover_of_the_first_release_begins_a_branch(forced_s: float, count: int) -> None:
    catalog = await read_catalog(archive("no recovery target"), forced_wall_s=(forced_s,))
    assert len(catalog.lineage.branches) == count


async def test_only_the_forced_failovers_are_read_from_etcd() -> None:
    store = MemoryStore(MemoryCluster())
    for term, reason in ((2, "Postgres on ams died"), (3, "sam accepted a loss of data")):
        entry = LeaderChange(term, "fra", "ams", reason, 10.0 * term, Lsn(0))
        await store.commit((), (Put(keys.term_history("main", term), codec.dump(entry)),))
    assert await read_forced_failovers(store, "main") == (30.0,)
