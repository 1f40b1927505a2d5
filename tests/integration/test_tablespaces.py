"""Clones and restored servers get their own tablespaces, and share none with live data."""

import shutil
from pathlib import Path

import pytest

from flightmode.backup.restorable_periods import earliest_restore_time
from flightmode.errors import MomentUnreachable
from flightmode.model.backup_archive import BackupKind
from flightmode.operations.backups.restore_beside_cluster import RestoreTarget
from flightmode.postgres.datadir.relocate_tablespaces import read_tablespace_dirs
from flightmode.repository.pgbackrest import PgBackRest
from tests.integration.postgres_server import Machine, Node
from tests.integration.test_postgres_replication import follows_again
from tests.integration.test_restore import Scene, scene
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]
__all__ = ["scene"]


async def space(node: Node, name: str) -> Path:
    """Create a tablespace, and return its directory."""
    place = node.config.data_dir.parent.parent / name
    place.mkdir()
    shutil.chown(place, node.config.user)
    await node.sql(f"CREATE TABLESPACE {name} LOCATION '{place}'")
    return place


async def test_a_copy_has_tablespaces_of_its_own(machine: Machine) -> None:
    """A second clone shares none with the directory that it replaces. All are on one disk."""
    ams = await machine.primary()
    await space(ams, "fast")
    await ams.sql("CREATE TABLE orders TABLESPACE fast AS SELECT generate_series(1, 100) AS id")
    fra = await machine.standby("fra", ams)
    await fra.stop()
    await ams.no_walsenders()
    await fra.server.clone("ams")
    await follows_again(fra, ams)
    await ams.sql("INSERT INTO orders SELECT generate_series(101, 150)")

    async def there() -> bool:
        return await fra.sql("SELECT count(*) FROM orders") == [(150,)]

    await until(there, "the new rows")
    (kept,) = fra.config.data_dir.parent.glob("data.old-*")
    places = [read_tablespace_dirs(each) for each in (ams.config.data_dir, fra.config.data_dir, kept)]
    assert len({place for each in places for place in each.values()}) == 3
    assert all(place.is_dir() for each in places for place in each.values())


async def test_restored_data_write_into_no_tablespace_of_the_server_that_runs(
    scene: Scene,
) -> None:
    primary, restoring = scene.primary, scene.restoring
    await space(primary, "fast")
    await primary.sql("CREATE TABLE orders TABLESPACE fast AS SELECT generate_series(1, 100)")
    with pytest.raises(MomentUnreachable, match="fast is newer than the last backup"):
        await restoring.restore_tables(RestoreTarget(await scene.now_s()))
    assert isinstance(restoring.archive, PgBackRest)
    await restoring.archive.back_up(BackupKind.INCREMENTAL)
    first_s = earliest_restore_time((await restoring.archive.read_contents()).usable_backups[-1])
    await until(scene.now_s, "the backup's last second to end", holds=lambda x: x >= first_s)
    moment_s = await scene.now_s()
    await primary.sql("DELETE FROM orders")
    (outcome,) = await restoring.restore_tables(RestoreTarget(moment_s, ("orders",), into="restored"))
    (taken,) = outcome.tables
    assert taken.rows == 100
    assert await scene.count("orders") == 0
    await restoring.restore_tables(RestoreTarget(moment_s))
    scratch = restoring.scratch
    (there,) = read_tablespace_dirs(scratch.data_dir).values()
    assert there.is_relative_to(scratch.room)
    await scratch.stop_and_prepare_data()
    (settled,) = read_tablespace_dirs(scratch.data_dir).values()
    assert settled.is_dir()
    assert not settled.is_relative_to(scratch.room)
