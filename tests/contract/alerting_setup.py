"""The setup that `test_alerting.py` shares with other tests."""

from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC
from pathlib import Path
from typing import Any

import pytest

from flightmode.alerts.channels.ntfy import Ntfy
from flightmode.alerts.delivery import AlertDelivery
from flightmode.alerts.duty import AlertsDuty
from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.alerts.rules.offline import OfflineBook
from flightmode.health.finding_codes import NobodyServes
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.reported_facts import BackupPace
from flightmode.health.weekly_preflight_results import WeekReadiness
from flightmode.model.backups.backup_archive import BACKUP_DUTY, BackupReport
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.monitoring.status import Status
from flightmode.steward.duty import DutyContext
from flightmode.store import codec
from flightmode.store.alert_requests import Acknowledgement, OwnerFlight
from tests.contract.notify_servers import NtfyServer

OUTAGE = {
    "level": "alarm",
    "code": NobodyServes.code,
    "what": "Nobody serves.",
    "remedy": "x",
    "node": None,
}
LED = ClusterState("7", 3, "ams", CommitMode.SYNC, ("fra",), 1, "bootstrap", 0.0)
STATE = {"term": 3, "leader": "ams", "previous": "fra", "reason": "bootstrap"}


@dataclass
class Cluster:
    """A fake of what the steward reads: the agents' status, the clock and etcd."""

    findings: list[dict[str, Any]] = field(default_factory=list)
    state: dict[str, Any] = field(default_factory=lambda: dict(STATE))
    alive: set[str] = field(default_factory=set)
    slow_until_s: float = 0.0
    """Until this time, even live nodes don't answer in time."""
    wall: float = 1.0e9
    book: AlertBook | None = None
    wish: Acknowledgement | OwnerFlight | None = None
    answers: bool = True
    spoken: dict[str, OfflineBook] = field(default_factory=dict)
    readings: tuple[MachineReadings, ...] = ()
    week: WeekReadiness | None = None
    backups: BackupReport | None = None
    customers: str | None = None
    """The verdict.  None: the one that a node gives with these findings."""
    copies: dict[str, Path] = field(default_factory=dict)
    """The alert book of each steward whose node answers."""

    async def put(self, name: str, said: bytes) -> None:
        self.spoken[name] = codec.load(OfflineBook, said)

    def wall_s(self) -> float:
        """Return the time.  Each call advances it by a second."""
        self.wall += 1.0
        return self.wall

    async def status(self) -> Status | None:
        if not self.answers:
            return None
        answer = {
            "findings": self.findings,
            "customers": self.customers or ("stopped" if OUTAGE in self.findings else "served"),
            "store_reachable": True,
            "state": self.state,
            "writes": None if self.findings else "ams",
            "nodes": [{"name": "ams", "heard": True}, {"name": "fra", "heard": False}],
        }
        return codec.from_data(Status, answer)

    async def is_sending(self, node: str) -> bool:
        return node in self.alive and self.wall >= self.slow_until_s

    async def fetch_alert_books(self, nodes: Collection[str]) -> Sequence[OfflineBook]:
        books = {name: self.copies[name] for name in nodes if name in self.copies}
        return [OfflineBook(name, self.wall, codec.load(AlertBook, path.read_bytes())) for name, path in books.items()]

    def scene(self) -> DutyContext:
        return DutyContext("wit", self.wall, LED, (), Desk(self))


@dataclass
class Desk:
    """The reports and requests that the duties read from etcd."""

    cluster: Cluster

    async def read_report[T](self, kind: type[T], duty: str) -> T | None:
        if kind is WeekReadiness:
            return self.cluster.week  # type: ignore[return-value]
        others = self.cluster.backups if duty == BACKUP_DUTY else self.cluster.book
        found = self.cluster.spoken.get(duty, others)
        return found if isinstance(found, kind) else None

    async def read_request[T](self, kind: type[T], duty: str) -> T | None:
        wish = self.cluster.wish
        return wish if isinstance(wish, kind) else None

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        return self.cluster.readings

    async def publish(self, value: object) -> None:
        assert isinstance(value, AlertBook)
        self.cluster.book = value


@dataclass
class Bed:
    cluster: Cluster
    phone: NtfyServer
    owner: Ntfy
    copy: Path

    def alerting(self, me: str = "wit", pace: BackupPace | None = None) -> AlertsDuty:
        """Return the alert duty of a steward that has just started."""
        telling = AlertDelivery(
            cluster="shop",
            plan=EscalationPlan(("jo",), escalate_after_s=600, repeat_every_s=300),
            names={"jo": "Jo"},
            channels={"jo": (self.owner,)},
            zone=UTC,
            digest_at=(8, 0),
        )
        nodes, one = ("ams", "fra", "wit"), self.cluster
        return AlertsDuty(me, nodes, one, telling, self.copy / f"{me}.json", one.wall_s, pace)

    def titles(self) -> list[str]:
        return [each["title"] for each in self.phone.messages]


@pytest.fixture
async def bed(tmp_path: Path) -> AsyncIterator[Bed]:
    phone = NtfyServer()
    async with phone.serve() as url:
        owner = Ntfy(url, "shop")
        yield Bed(Cluster(), phone, owner, tmp_path)
        await owner.close()


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the real pauses, because the fake clock advances whenever it is read."""
    monkeypatch.setattr("flightmode.alerts.duty._RECHECK_S", 0.0)
