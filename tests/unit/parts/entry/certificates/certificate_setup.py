"""The setup that `test_certificate.py` shares with other tests."""

import hashlib
from contextlib import suppress
from dataclasses import dataclass, field

from flightmode.errors import AcmeError, OrderFailed, StoreError, StoreUnknown
from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.web.entry import (
    CertificateSubject,
    ChallengeRecord,
    DnsDutyState,
    OpenOrder,
    SiteCertificate,
    strip_wildcard,
)
from flightmode.parts.entry.certificates.duty import CertificateDuty
from flightmode.parts.entry.certificates.port import RenewalAdvice
from flightmode.parts.entry.certificates.rules.renewal import WEEK_S, IssuedCertificate, build_subject
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.steward.loop import StewardClocks
from flightmode.store.port import Compare, Op, StoreSnapshot, Txn
from simulator.memory.store import MemoryCluster, MemoryStore

START = 1_800_000_000.0
SHOP = build_subject("https://acme.test/dir", ("shop.test",))


class Etcd(MemoryStore):
    """Fails the writes that `fate` chooses: "lost" ones happen, "refused" ones don't."""

    def __init__(self, cluster: MemoryCluster) -> None:
        super().__init__(cluster)
        self.fates: list[str] = []
        self.reads = self.writes = 0

    async def read(self, prefix: str) -> StoreSnapshot:
        self.reads += 1
        return await super().read(prefix)

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        self.writes += 1
        fate = self.fates.pop(0) if self.fates else ""
        if fate == "refused":
            raise StoreUnknown("no answer")
        done = await super().commit(compares, ops)
        if fate == "lost":
            raise StoreUnknown("no answer")
        return done


@dataclass
class World:
    """The true time, etcd, the entries, and what the authority has done."""

    wall_s: float = START
    life_s: float = 90 * DAY_S
    cluster: MemoryCluster = field(default_factory=MemoryCluster)
    obstacle: str = ""
    validates: bool = True
    is_silent: bool = False
    refusal: AcmeError | None = None
    window: tuple[float, float] | None = None
    questions: int = 0
    placed: list[float] = field(default_factory=list)
    invalid: list[float] = field(default_factory=list)
    issued: dict[str, tuple[CertificateSubject, IssuedCertificate]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.etcd = Etcd(self.cluster)

    def steward(self, subject: CertificateSubject = SHOP, skew_s: float = 0.0) -> CertificateDuty:
        born_s = self.wall_s
        clocks = StewardClocks(lambda: self.wall_s - born_s, lambda: self.wall_s + skew_s)
        records = EntryRecords(self.etcd, "main")
        means = (Authority(self, subject), self._obstacle, clocks)
        return CertificateDuty(records, subject, *means)

    async def record(self) -> SiteCertificate:
        return (await EntryRecords(MemoryStore(self.cluster), "main").read()).certificate.value

    async def run(self, steward: CertificateDuty, for_s: float, tick_s: float = HOUR_S) -> None:
        ends_s = self.wall_s + for_s
        while self.wall_s < ends_s:
            with suppress(StoreError):
                await steward.run_round()
            self.wall_s += tick_s

    async def _obstacle(self, thumbprint: str, _ledger: DnsDutyState, _wall_s: float) -> str:
        assert thumbprint == (await self.record()).thumbprint != ""
        return self.obstacle


@dataclass
class Authority:
    world: World
    subject: CertificateSubject

    async def new_key(self) -> tuple[str, str]:
        return f"account {self.world.wall_s}", f"thumb {self.world.wall_s}"

    async def advice(self, pem: str) -> RenewalAdvice:
        self.world.questions += 1
        if self.world.is_silent:
            raise AcmeError("the authority does not answer")
        return RenewalAdvice(self.world.wall_s, self.world.window if pem else None)

    async def place(self, account_key: str) -> OpenOrder:
        world, record = self.world, await self.world.record()
        assert (record.account_key, record.attempts.recent_wall_s[-1]) == (
            account_key,
            world.wall_s,
        )
        world.placed.append(world.wall_s)
        if world.refusal is not None:
            raise world.refusal
        return OpenOrder(f"order {len(world.placed)}", "key", world.wall_s)

    async def list_challenges(self, account_key: str, order: OpenOrder) -> tuple[ChallengeRecord, ...]:
        names = (f"_acme-challenge.{strip_wildcard(each)}" for each in self.subject.domains)
        return tuple(ChallengeRecord(name, f"{order.url} {n}") for n, name in enumerate(names))

    async def finish(self, account_key: str, order: OpenOrder) -> tuple[str, IssuedCertificate]:
        world, now_s = self.world, self.world.wall_s
        record = await world.record()
        assert (record.account_key, record.attempts.order) == (account_key, order)
        if order.url not in world.issued:
            if not world.validates:
                world.invalid.append(now_s)
                assert sum(each > now_s - HOUR_S for each in world.invalid) < 5
                raise OrderFailed("the validation failed")
            fingerprint = hashlib.sha256(order.url.encode()).hexdigest()
            world.issued[order.url] = (
                self.subject,
                IssuedCertificate(fingerprint, now_s, now_s + world.life_s),
            )
            same = [each for subject, each in world.issued.values() if subject == self.subject]
            assert sum(each.begins_wall_s > now_s - WEEK_S for each in same) <= 5
        return f"pem of {order.url}", world.issued[order.url][1]
