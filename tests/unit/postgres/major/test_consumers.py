"""pg_upgrade does not begin while the consumer of a logical slot may lack a change.

Scripts answer for PostgreSQL's programs.  tests/integration/test_major_directories.py has the real
ones.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import UpgradeFailed
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeStage
from flightmode.postgres.major_upgrade.pg_upgrade import PgUpgrade
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.major_upgrade.workspace import MajorUpgradeNotes, UpgradeWorkspace
from tests.unit.postgres.major.made_up import config_in, fill

BEFORE, END = "0/3000028", "0/3000100"
CONTROL = f"""Database system identifier: 7
Database cluster state: shut down
Latest checkpoint location: {END}
Latest checkpoint's TimeLineID: 2
Bytes per WAL segment: 16777216"""
INSERT = "desc: INSERT off 2 flags 0x08, blkref #0: rel 1663/5/16384 blk 0"
NOTED = MajorUpgradeNotes(
    UpgradeDiskState(UpgradeStage.PREPARED, 15, 18),
    slots=(("feed", "shop", "pgoutput", False),),
    consumed=BEFORE,
)


class Links(Exception):
    """Ends the step where the old server would start for pg_upgrade."""


@pytest.fixture(autouse=True)
def _no_pg_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    def serve_old(_: PgUpgrade) -> None:
        raise Links

    monkeypatch.setattr("psutil.process_iter", tuple)
    monkeypatch.setattr(PgUpgrade, "run_old_server", serve_old)


def stopped_primary(home: Path, notes: MajorUpgradeNotes, last_record: str) -> LocalMajorUpgrade:
    """A primary with the slot `feed`, and with this record between BEFORE and END."""
    config, span = config_in(home), f"--timeline=2 --start={BEFORE} --end={END}"
    programs = {
        "pg_controldata": f'echo "{CONTROL}"',
        "postgres": '[ "$1 $2" = "-C archive_mode" ] && echo off',
        "pg_waldump": f'[ "$2 $3 $4" = "{span}" ] && echo "{last_record}"',
    }
    fill(config.bin_dir, {name: f"#!/bin/sh\n{text}" for name, text in programs.items()})
    for name in programs:
        (config.bin_dir / name).chmod(0o755)
    state = "\0" * 16 + "feed".ljust(64, "\0") + "\5\0\0\0"
    fill(config.data_dir, {"PG_VERSION": "15\n", "pg_replslot/feed/state": state})
    fill(UpgradeWorkspace(config).beside, {"PG_VERSION": "18\n"})
    UpgradeWorkspace(config).write_notes(notes)
    return LocalMajorUpgrade(config, lambda _: config.bin_dir)


@pytest.mark.parametrize(("notes", "why"), [(NOTED, "has changed a table"), (replace(NOTED, slots=()), "feed is new")])
async def test_a_consumer_that_may_lack_a_change_keeps_its_slot_and_the_old_version(
    tmp_path: Path, notes: MajorUpgradeNotes, why: str
) -> None:
    node = stopped_primary(tmp_path, notes, INSERT)
    with pytest.raises(UpgradeFailed, match=why):
        await node.upgrade()
    assert UpgradeWorkspace(config_in(tmp_path)).read_notes() == notes
    assert (tmp_path / "data/pg_replslot/feed/state").exists()


@pytest.mark.parametrize(("consumed", "record"), [(BEFORE, "desc: COMMIT"), (END, INSERT)])
async def test_pg_upgrade_begins_without_the_slot_of_a_consumer_that_has_every_change(
    tmp_path: Path, consumed: str, record: str
) -> None:
    node = stopped_primary(tmp_path, replace(NOTED, consumed=consumed), record)
    with pytest.raises(Links):
        await node.upgrade()
    assert UpgradeWorkspace(config_in(tmp_path)).read_notes().is_linked
    assert not list((tmp_path / "data/pg_replslot").iterdir())
