"""`backup now` and `backup rehearse` report what they wait for, and never wait in vain."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.backups.rehearsal import RehearsalDuty
from flightmode.errors import ArchiveError, ProgramMissing, RequestUnfinished
from flightmode.model.backups.backup_archive import BACKUP_DUTY, REHEARSAL_DUTY, BackupKind, RepositoryContents
from flightmode.operations.clients.api import NodeResponse
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.loop import Steward
from flightmode.store import codec, keys
from flightmode.store.port import Delete, Put
from simulator.memory.repository import MemoryArchive
from simulator.memory.store import MemoryStore
from tests.unit.backups.fake_restore import Server
from tests.unit.operations.backups.backup_setup import Person
from tests.unit.steward.duties_setup import Stage, stage

__all__ = ["stage"]


def standby(stage: Stage, room: Path, kind: type[MemoryArchive] = MemoryArchive) -> Steward:
    archive = kind(stage.repository, "1", room, lambda: stage.world.now)
    work = RehearsalDuty(archive, Server(room), 0.0).work
    return stage.world.steward("fra", Duty(REHEARSAL_DUTY, DutyPlacement.STANDBY, 1.0, work))


@pytest.mark.parametrize(("asks", "work"), [(Person.backs_up, "backups"), (Person.rehearses, "rehearsals")])
async def test_without_a_steward_it_says_so_and_ends(stage: Stage, asks: Any, work: str) -> None:
    person = Person(stage, [])
    with pytest.raises(RequestUnfinished, match=f"no steward runs {work}") as ended:
        await asks(person)
    assert ended.value.hint_text == "systemctl status flightmode-steward"
    assert person.waited_s == 60
    assert sum(f"no steward runs {work}" in str(each) for each in person.said) == 1


@pytest.mark.parametrize("written", [0, 1], ids=["quiet", "busy"])
async def test_a_storage_that_stays_away_ends_it_and_the_request_stays(stage: Stage, written: int) -> None:
    stage.repository.answers = False
    stage.server.write(written)
    person = Person(stage, [stage.steward])
    with pytest.raises(RequestUnfinished, match=r"FM901: .* storage does not answer") as ended:
        await person.backs_up()
    assert ended.value.hint_text == "flightmode check"
    assert person.waited_s < 90
    stage.repository.answers = True
    for _ in range(2):
        await stage.stored()
    kept = await stage.kept()
    assert (len(kept.backups), kept.hindrance) == (2, None)


async def test_a_backup_that_died_with_its_steward_is_not_waited_for(stage: Stage) -> None:
    stage.repository.answers = False
    stage.server.write(1)
    await stage.stored()
    left = codec.dump(replace(await stage.kept(), running=BackupKind.FULL))
    await MemoryStore(stage.world.cluster).commit((), (Put(keys.duty_report("main", BACKUP_DUTY), left),))
    with pytest.raises(RequestUnfinished, match="does not answer"):
        await Person(stage, [stage.steward]).backs_up()


async def test_a_storage_that_comes_back_soon_is_told_and_waited_for(stage: Stage) -> None:
    person = Person(stage, [stage.steward])

    def comes_back() -> None:
        stage.repository.answers = person.waited_s > 40

    person.meanwhile = comes_back
    assert len((await person.backs_up())["backups"]) == 2
    assert sum("does not answer" in str(each) for each in person.said) == 1
    assert not any("no steward" in str(each) for each in person.said)


async def test_nodes_that_answer_no_more_end_it(stage: Stage) -> None:
    person = Person(stage, [], answers=False)
    with pytest.raises(RequestUnfinished, match="no node answers"):
        await person.backs_up()
    assert person.waited_s == 60


async def test_a_request_that_another_one_replaces_ends_with_that_one(stage: Stage) -> None:
    person = Person(stage, [stage.steward], rival=True)
    assert len((await person.backs_up())["backups"]) == 2
    with pytest.raises(RequestUnfinished, match="did not make a full backup"):
        await person.backs_up(full=True)


async def test_a_cached_answer_does_not_end_a_request_with_the_previous_one(stage: Stage, tmp_path: Path) -> None:
    class Cached(Person):
        """The first answer after a request is from before it."""

        old: NodeResponse | None = None

        async def post(self, path: str, body: dict[str, Any]) -> NodeResponse:
            self.old = await super().get_best()
            return await super().post(path, body)

        async def get_best(self, *_: object) -> NodeResponse:
            old, self.old = self.old, None
            return old or await super().get_best()

    class Refusing(MemoryArchive):
        async def read_contents(self) -> RepositoryContents:
            raise ArchiveError(f"refused at {stage.world.now}")

    person = Cached(stage, [stage.steward, standby(stage, tmp_path, Refusing)])
    assert [len((await person.backs_up())["backups"]) for _ in range(2)] == [2, 3]
    told = set[str]()
    for _ in range(2):
        with pytest.raises(ArchiveError, match="refused at") as failed:
            await person.rehearses()
        told.add(failed.value.message)
    assert len(told) == 2


@pytest.mark.slow
async def test_a_node_of_an_earlier_version_is_not_taken_for_a_silent_one(stage: Stage) -> None:
    person = Person(stage, [], left_out=("hindrance", "backup_duty", "rehearsal_duty"))
    with pytest.raises(RequestUnfinished, match="within 3600 s; the request stays open"):
        await person.backs_up()


async def test_a_rehearsal_does_not_wait_for_a_first_backup_that_cannot_be_made(stage: Stage, tmp_path: Path) -> None:
    stage.repository.copies.clear()
    stage.repository.answers = False
    forget = Delete(keys.duty_report("main", BACKUP_DUTY))
    await MemoryStore(stage.world.cluster).commit((), (forget,))
    stage.restart()
    person = Person(stage, [stage.steward, standby(stage, tmp_path)])
    with pytest.raises(RequestUnfinished, match="does not answer"):
        await person.rehearses()
    assert any("waits for the first backup" in str(each) for each in person.said)


async def test_a_rehearsal_without_pgbackrest_fails(stage: Stage, tmp_path: Path) -> None:
    class Missing(MemoryArchive):
        async def read_contents(self) -> RepositoryContents:
            raise ProgramMissing("pgbackrest is not installed")

    stage.server.write(1)
    await stage.stored()
    person = Person(stage, [stage.steward, standby(stage, tmp_path, Missing)])
    with pytest.raises(ArchiveError, match="pgbackrest is not installed"):
        await person.rehearses()
