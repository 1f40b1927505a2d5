"""The model of recovery has the traps of PostgreSQL's, or the simulator would prove too little."""

from pathlib import Path

from flightmode.model.backups.backup_archive import RecoveryTarget, WalSegment
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from simulator.backups import wal
from simulator.backups.recovery import LABEL, Copy, Image
from simulator.backups.wal import SIZE, STEP, Data


def archive() -> dict[str, bytes]:
    """Commits 1 and 2 are common.  Timeline 1 goes on with 3, and timeline 2 with 4."""
    old = Data("1", TimelineHistory(1), SIZE)
    for number in (1, 2):
        old.write(wal.COMMIT, number, number)
    new = old.clone()
    new.promote(2)
    for data, number in ((old, 3), (new, 4)):
        data.write(wal.COMMIT, number, number)
        data.switch()
    return new.files | old.files


async def recovered(files: dict[str, bytes], target: RecoveryTarget) -> Data | None:
    copy = Copy()
    (copy.data_dir / LABEL).write_bytes(Image("1", 0, 1, SIZE, SIZE + 1, False).files()[LABEL])

    async def serve(name: str) -> Path | str | None:
        if name not in files:
            return None
        (copy.spool / name).write_bytes(files[name])
        return files[name].decode() if name.endswith(".history") else copy.spool / name

    await copy.replay(target, serve)
    return copy.data


async def test_a_missing_segment_is_replaced_by_that_of_an_older_timeline() -> None:
    files = archive()
    right = await recovered(files, RecoveryTarget(2))
    del files[WalSegment(2, 1).file_name(SIZE)]
    wrong = await recovered(files, RecoveryTarget(2))
    assert (right and right.commits, wrong and wrong.commits) == (0b10110, 0b01110)


async def test_a_damaged_record_is_the_end_of_the_wal_and_only_a_target_notices() -> None:
    files, name = archive(), WalSegment(2, 1).file_name(SIZE)
    files[name] = wal.with_damage(files[name], 1)
    short = await recovered(files, RecoveryTarget(2))
    assert short is not None
    assert short.commits == 0b10
    assert await recovered(files, RecoveryTarget(2, wall_s=2.5)) is None


async def test_the_new_timeline_is_the_first_free_one_and_names_the_target_as_its_parent() -> None:
    data = await recovered(archive() | {"00000003.history": b""}, RecoveryTarget(2, wall_s=1.0))
    assert data is not None
    assert data.commits == 0b10
    switches = (TimelineSwitch(1, Lsn(SIZE + 2 * STEP)), TimelineSwitch(2, Lsn(SIZE + STEP)))
    assert data.history == TimelineHistory(4, switches)
