"""Makes clusters from backups, beside a running one and one after another (B4)."""

import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from flightmode.backups.pgbackrest.ancestry import ANCESTRY_FILE
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.errors import ArchiveError, ClusterUnclear, DataDirNotEmpty, MomentUnreachable, RequestWrong
from flightmode.model.postgres.postgres_state import PostgresRole
from tests.integration.postgres_server import Machine, need
from tests.integration.second_cluster_setup import Site

pytestmark = [pytest.mark.integration, pytest.mark.timeout(400), pytest.mark.slow]


@dataclass
class Scene:
    """Production, which has a backup, and two empty machines."""

    production: Site
    second: Site
    third: Site


@pytest.fixture
async def scene() -> AsyncIterator[Scene]:
    need("15")
    async with Machine("15") as machine:
        nodes = (
            await machine.primary("ams"),
            machine.node("fra"),
            machine.node("lhr"),
        )
        sites = [Site(machine, each) for each in nodes]
        await sites[0].back_up()
        try:
            yield Scene(*sites)
        finally:
            for each in sites:
                await each.scratch.remove()


async def test_an_exercise_leaves_production_s_backups_alone(scene: Scene) -> None:
    production, exercise, later = scene.production, scene.second, scene.third
    began_s = time.time()
    await production.note("before")
    made = await exercise.fill()
    assert (made.source, began_s < made.restored_wall_s < time.time()) == ("main", True)
    assert await exercise.fill() == made, "an interrupted command is typed again"
    with pytest.raises(DataDirNotEmpty, match="other options"):
        await exercise.fill(wall_s=began_s)
    await exercise.node.start(PostgresRole.PRIMARY)
    with pytest.raises(DataDirNotEmpty, match="not empty"):
        await exercise.fill()
    await exercise.back_up()
    segment = await exercise.note("exercise")
    await production.note("after")
    assert await exercise.notes() == ["before", "exercise"]

    # Even without its file, as under an older release, the exercise can't write there.
    (exercise.config.data_dir / ANCESTRY_FILE).unlink()
    with pytest.raises(ArchiveError, match="do not match"):
        await PgBackRest(exercise.config).push_segment(exercise.server.wal / segment)
    with pytest.raises(ClusterUnclear, match=f"(?s)main\n.*{made.stanza}\n.*from main as of"):
        await later.fill()
    assert await later.notes_at(None, "main") == ["before", "after"]


async def test_each_disaster_keeps_the_rows_of_the_one_before(scene: Scene) -> None:
    first, second, third = scene.production, scene.second, scene.third
    await first.note("one")
    early_s = time.time()
    await first.note("two")
    middle = (await second.fill()).stanza
    await second.node.start(PostgresRole.PRIMARY)
    await second.archive.prepare()
    assert await third.restoring()[1].choose_for_new_cluster(None) == ("main", (middle,))
    await second.back_up()
    await second.note("three")
    middle_s = time.time()
    await second.note("four")
    await first.note("the old provider is back")

    with pytest.raises(ClusterUnclear, match="no cluster 'mian'"):
        await third.fill("mian")
    assert await third.restoring()[1].choose_for_new_cluster(early_s) == ("main", ())
    made = await third.fill(middle)
    await third.node.start(PostgresRole.PRIMARY)
    assert await third.notes() == ["one", "two", "three", "four"]
    await third.back_up()
    ancestry = (await third.archive.read_contents()).ancestry
    assert [each.stanza for each in ancestry] == ["main", middle, made.stanza]
    identifiers = [(await each.archive.read_contents()).system_identifier for each in (first, second)]
    assert [each.parent_identifier for each in ancestry[1:]] == identifiers
    await third.note("five")
    late_s = time.time()
    await third.note("six")
    assert await third.notes_at(early_s) == ["one"]
    assert await third.notes_at(middle_s) == ["one", "two", "three"]
    assert (await third.notes_at(late_s))[3:] == ["four", "five"]
    with pytest.raises(RequestWrong, match=f"--from-backup --backups-of {middle} --at"):
        third.restoring()[1].check_in_place_restore(middle_s)


async def test_unreadable_wal_fails_the_restore_and_leaves_no_database(scene: Scene) -> None:
    production, new = scene.production, scene.second
    await production.note("one")
    segment = await production.note("two")
    await production.note("three")
    (stored,) = production.config.home.parents[1].glob(f"repository/archive/main/*/*/{segment}-*")
    whole = stored.read_bytes()
    stored.write_bytes(whole[:-40] + bytes([whole[-40] ^ 1]) + whole[-39:])
    with pytest.raises(MomentUnreachable, match=f"{segment}.*Its last commit was at"):
        await new.fill()
    assert not new.config.data_dir.exists()
    assert not new.scratch.room.exists()
    stored.write_bytes(whole)
    await new.fill()
    await new.node.start(PostgresRole.PRIMARY)
    assert await new.notes() == ["one", "two", "three"]
