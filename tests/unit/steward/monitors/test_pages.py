"""The alarm about damaged pages names the table and the node, and ends when they are gone (B7)."""

from collections.abc import Collection
from dataclasses import dataclass, field, replace

import pytest

from flightmode.alerts.reported_facts import read_reported_facts
from flightmode.alerts.rules.signals import AlertLevel, signals_from_findings
from flightmode.api.routes.backups import build_backups_answer
from flightmode.errors import ArchiveUnreachable, ServerSilent
from flightmode.health.judge_reports import judge_reports
from flightmode.health.reported_facts import BackupPace
from flightmode.model.backups.backup_archive import BACKUP_DUTY, BackupReport
from flightmode.model.cluster.member import MemberRecord
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.monitors.damaged_pages import PageCheckDuty
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.store import MemoryStore
from tests.unit.steward.duties_setup import DAY, World, looks
from tests.unit.views import member

ORDERS = "base/5/16384"
NAME = "table public.orders of database shop"
NODES = ("ams", "fra")
MEMBERS: tuple[MemberRecord, ...] = tuple(member(each) for each in NODES)


@dataclass
class Disk:
    """A node's files, and whether each is damaged."""

    files: dict[str, bool] = field(default_factory=lambda: {ORDERS: False})
    failed_s: float | None = None
    answers: bool = True
    searches: int = 0

    async def last_failure_wall_s(self) -> float | None:
        if not self.answers:
            raise ServerSilent("no answer")
        return self.failed_s

    async def find_suspect_files(self) -> list[str]:
        self.searches += 1
        return [path for path, damaged in self.files.items() if damaged]

    async def is_damaged(self, path: str) -> bool | None:
        return self.files.get(path)

    async def describe_relation(self, path: str) -> str:
        return NAME if path == ORDERS else path


class Cluster:
    """Two database nodes with the duty `pages`."""

    def __init__(self) -> None:
        self.world, self.ams, self.fra = World(now=1e9), Disk(), Disk()
        self.store, self.storage_answers, self.after_s = MemoryStore(self.world.cluster), True, 0.0
        self.start()

    def start(self) -> None:
        self.stewards = []
        for node, disk in zip(NODES, (self.ams, self.fra), strict=True):
            check = PageCheckDuty("main", self.store, disk, self._files_of, lambda: self.world.now)

            async def work(context: DutyContext, check: PageCheckDuty = check) -> None:
                await check.work(replace(context, members=MEMBERS))

            self.stewards.append(self.world.steward(node, Duty("pages", DutyPlacement.EVERYWHERE, 1, work)))

    async def _files_of(self, _: str) -> Collection[str]:
        if not self.storage_answers:
            raise ArchiveUnreachable("no answer")
        return (ORDERS,)

    async def backs_up(self, damaged: str | None) -> None:
        report = codec.dump(BackupReport("ams", self.world.now, damaged=damaged))
        await self.store.commit((), (Put(keys.duty_report("main", BACKUP_DUTY), report),))

    async def alarm(self, later_s: float = 15.0, rounds: int = 2) -> str | None:
        """Return the text of the alarm, after checking that the API says the same."""
        self.world.now += later_s
        for _ in range(rounds):
            self.world.now += 15
            await looks(*self.stewards)
        found = []

        async def alerts(context: DutyContext) -> None:
            now_s = self.world.now
            facts = await read_reported_facts(context.reports, NODES, BackupPace(), now_s)
            found.extend(signals_from_findings(judge_reports(facts)))

        await looks(self.world.steward("wit", Duty("alerts", DutyPlacement.EVERYWHERE, 1, alerts)))
        alarms = [each for each in found if (each.code, each.level) == ("FM977", AlertLevel.ALARM)]
        text = (await build_backups_answer(self.store, "main", self.world.now)).damage
        assert [x.cause for x in alarms] == ([] if text is None else [text])
        self.after_s = alarms[0].after_s if alarms else 0.0
        return text


@pytest.fixture
async def cluster() -> Cluster:
    made = Cluster()
    await made.world.leads("ams", 1)
    assert await made.alarm() is None
    return made


@pytest.mark.parametrize(
    ("on_fra", "verdict"),
    [
        (False, "The copy on fra is intact"),
        (True, f"The copy on fra is damaged too: {NAME}"),
        (None, "It is not known whether the copy on fra is intact"),
    ],
)
@pytest.mark.parametrize("storage_answers", [True, False])
async def test_it_names_the_table_and_judges_the_other_copy(
    cluster: Cluster, on_fra: bool | None, verdict: str, storage_answers: bool
) -> None:
    cluster.ams.files[ORDERS], cluster.storage_answers = True, storage_answers
    cluster.fra.files[ORDERS], cluster.fra.answers = bool(on_fra), on_fra is not None
    await cluster.backs_up("F1")
    assert "not known yet which table" in str(await cluster.alarm(rounds=0))
    assert cluster.after_s > 0, "the first message should name the table"
    assert str(await cluster.alarm()).endswith(f"The copy on ams is damaged: {NAME}. {verdict}")
    assert (cluster.after_s > 0) is (on_fra is None)


async def test_a_good_backup_of_the_other_node_does_not_end_it(cluster: Cluster) -> None:
    cluster.ams.files[ORDERS] = True
    await cluster.backs_up("F1")
    await cluster.alarm()
    await cluster.backs_up(None)
    cluster.start()
    cluster.ams.answers = False
    assert f"The copy on ams is damaged: {NAME}" in str(await cluster.alarm(DAY))
    cluster.ams.files[ORDERS], cluster.ams.answers = False, True
    assert await cluster.alarm() is None


async def test_a_node_that_was_removed_does_not_keep_it_ringing(cluster: Cluster) -> None:
    cluster.ams.files[ORDERS], cluster.ams.failed_s = True, cluster.world.now
    assert await cluster.alarm() is not None
    del cluster.stewards[0]
    assert await cluster.alarm(3600) is None


async def test_a_checksum_failure_on_a_standby_is_the_alarm_too(cluster: Cluster) -> None:
    cluster.fra.files[ORDERS] = True
    for _ in range(3):
        cluster.fra.failed_s = cluster.world.now
        text = str(await cluster.alarm())
        assert text.endswith(f"The copy on fra is damaged: {NAME}. The copy on ams is intact")
    assert (cluster.ams.searches, cluster.fra.searches) == (0, 1)
    del cluster.fra.files[ORDERS]
    assert await cluster.alarm() is None, "although PostgreSQL's counter stays"


@pytest.mark.parametrize("reset", [False, True])
async def test_a_failure_without_a_damaged_file_rings_for_a_day(cluster: Cluster, reset: bool) -> None:
    for _ in range(3):
        cluster.ams.failed_s = cluster.world.now
        assert "PostgreSQL on ams read a damaged page" in str(await cluster.alarm())
    assert cluster.ams.searches == 1, "not after each failure"
    assert "no file there is damaged now" in str(await cluster.alarm(3600))
    cluster.ams.failed_s = None if reset else cluster.ams.failed_s
    assert await cluster.alarm(0.0 if reset else DAY) is None


async def test_a_failure_of_long_ago_is_no_alarm_after_an_upgrade(cluster: Cluster) -> None:
    cluster.ams.failed_s = cluster.world.now - 30 * DAY
    assert await cluster.alarm() is None
