"""The duty `dns`: one node makes the DNS records follow the entries' health.

Each change is written to the ledger in etcd before it is sent.  So nothing changes without etcd,
and a new holder knows which of its predecessor's calls may still arrive.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Final

import structlog

from flightmode.errors import DnsChanged, DnsError, DutyLost
from flightmode.model.web.entry import DnsDutyState, DnsRecordSet, EntrySite, dns_record_type
from flightmode.parts.entry.dns.port import CHANGE_DEADLINE_S, DnsProvider
from flightmode.parts.entry.dns.rules import failover_trial
from flightmode.parts.entry.dns.rules import ledger as dns_change_ledger
from flightmode.parts.entry.dns.rules.next_change import (
    DnsSituation,
    DnsStep,
    choose_next_step,
    is_pointed_elsewhere,
    plan_ttl_reduction,
)
from flightmode.parts.entry.state.rules.address_health import health_by_address
from flightmode.parts.entry.state.rules.overview import IDLE_READ_S
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import StewardClocks
from flightmode.store.port import StoredRecord

_log = structlog.get_logger("steward.dns")

NAME: Final = "dns"
DOUBT_S: Final = CHANGE_DEADLINE_S + 40.0
"""How long a call without an answer may still take effect."""
_LASTS_S: Final = 10.0
"""Less than the default `after_s`, because the holder may die together with an entry."""
_SEND_WITHIN_S: Final = 5.0
"""A change is only sent this soon after the look at etcd that it rests on."""
_CURRENT_S: Final = 3.0
_AFTER_DOUBT_EVERY_S: Final = 15.0
_SIGN_OF_LIFE_S: Final = 45.0
_MOST_PAUSE_S: Final = 30.0
_MOST_CALLS: Final = 50


@dataclass(slots=True)
class _RecordSetState:
    """What this holder knows about the records of one name and type."""

    name: str
    kind: str
    read_s: float = -math.inf
    read_wall_s: float = 0.0
    doubted_until_s: float = -math.inf
    """Until then a call without an answer may still take effect, so it is read often."""
    problem: str = ""
    failures: int = 0
    paused_until_s: float = -math.inf
    added: dict[str, str] = field(default_factory=dict)
    shortened: int | None = None
    """The TTL that was already corrected once.  A provider may round it up again."""


class DnsWriter:
    """Carries out the steps of `parts/entry/dns/rules/next_change.py`."""

    def __init__(
        self, me: str, site: EntrySite, provider: DnsProvider, shared: EntryStateCache, clocks: StewardClocks
    ) -> None:
        self._me, self._site, self._provider = me, site, provider
        self._shared, self._clocks = shared, clocks
        self._names = [_RecordSetState(name, kind) for kind in ("A", "AAAA") for name in site.domains]
        self._removals_s: dict[str, float] = {}
        """When this process first saw each removal in the ledger."""
        self._revision, self._saved_s = -1, -math.inf

    def duty(self, urgent: Callable[[float], bool]) -> Duty:
        return Duty(NAME, DutyPlacement.ANYWHERE, 4.0, self.work, _LASTS_S, urgent=urgent)

    async def work(self, _: DutyContext) -> None:
        """Read and change records until nothing is left to do."""
        for count in range(_MOST_CALLS):
            seen = await (self._shared.read(0.0) if count else self._shared.read())
            stored, health = seen.state.dns, health_by_address(self._site, seen.probes)
            self._track_ledger_changes(stored)
            ledger = dns_change_ledger.expire_ejections(stored.value, health, self._clocks.wall_s())
            now = DnsSituation(self._site, health, ledger, seen.state.wishes.value)
            due = failover_trial.find_due_domain(now, seen.state.trials, self._clocks.wall_s())
            ledger = failover_trial.end_blocked_trial(now, due)
            if not await self._make_next_provider_call(replace(now, ledger=ledger), stored, seen.asked_s, due):
                is_due = self._clocks.now_s() - self._saved_s >= _SIGN_OF_LIFE_S
                if is_due or self._add_writer_status(ledger, stored.value.wall_s) != stored.value:
                    await self._save_ledger(stored, ledger)
                return

    def _track_ledger_changes(self, stored: StoredRecord[DnsDutyState]) -> None:
        """Note the ledger's removals, and distrust all that was read if another has written."""
        now_s, known = self._clocks.now_s(), self._removals_s
        self._removals_s = {each.id: known.get(each.id, now_s) for each in stored.value.removals}
        if stored.revision != self._revision:
            self._revision = stored.revision
            for each in self._names:
                each.read_s, each.doubted_until_s = -math.inf, now_s + DOUBT_S

    async def _make_next_provider_call(
        self, now: DnsSituation, stored: StoredRecord[DnsDutyState], asked_s: float, tried: str
    ) -> bool:
        """Make the most urgent call to the provider.  Returns whether there was one.

        `tried` is the name whose failover `preflight` wants tried, or "".
        """
        now_s = self._clocks.now_s()
        ready = [each for each in self._names if now_s >= each.paused_until_s]
        for each, records, step in self._list_due_changes(now, ready, tried):
            if now_s - each.read_s > _CURRENT_S:
                await self._read_into_ledger(each, stored, now.ledger)
            else:
                await self._apply_change(each, stored, now.ledger, records, step, asked_s)
            return True
        for each in ready:
            if self._is_read_due(each, now.ledger):
                if await self._read_into_ledger(each, stored, now.ledger) is not None:
                    each.problem, each.failures = "", 0
                return True
        return False

    def _list_due_changes(
        self, now: DnsSituation, ready: list[_RecordSetState], tried: str
    ) -> Iterator[tuple[_RecordSetState, DnsRecordSet, DnsStep]]:
        """Yield the changes that are due.  That of a trial comes last."""
        found = ((each, dns_change_ledger.last_read_records(now.ledger, each.name, each.kind)) for each in ready)
        known = [(each, records) for each, records in found if records is not None]
        for each, records in known:
            if step := self._choose_change(now, each, records):
                yield each, records, step
        if step := failover_trial.plan_removal(now, tried):
            place = (tried, dns_record_type(step.address))
            yield from ((e, records, step) for e, records in known if (e.name, e.kind) == place)

    def _choose_change(self, now: DnsSituation, each: _RecordSetState, records: DnsRecordSet) -> DnsStep | None:
        is_new_ttl = records.ttl_s != each.shortened
        return choose_next_step(now, records) or (plan_ttl_reduction(now, records) if is_new_ttl else None)

    def _is_read_due(self, each: _RecordSetState, ledger: DnsDutyState) -> bool:
        is_doubted = each.read_s < each.doubted_until_s or bool(ledger.removals)
        records = dns_change_ledger.last_read_records(ledger, each.name, each.kind)
        # The user is about to change these, and customers then wait for the certificate.
        is_awaited = bool(records and records.values and is_pointed_elsewhere(self._site, ledger, records))
        every_s = _AFTER_DOUBT_EVERY_S if is_doubted or is_awaited else IDLE_READ_S
        return bool(each.problem) or self._clocks.now_s() - each.read_s >= every_s

    async def _read_into_ledger(
        self, each: _RecordSetState, stored: StoredRecord[DnsDutyState], ledger: DnsDutyState, done: str = ""
    ) -> DnsRecordSet | None:
        """Read the records into the ledger.  `done` is a removal that the provider has confirmed.

        The write fails if the ledger has changed since `stored`, which was read before.  So the
        ledger never shows an address that another writer has removed meanwhile.
        """
        began_s = self._clocks.now_s()
        try:
            found = await self._provider.read_records(each.name, each.kind)
        except DnsError as failure:
            self._record_failure(each, failure.message)
            await self._save_ledger(stored, ledger)
            return None
        each.read_wall_s = self._clocks.wall_s()
        ledger = self._add_writer_status(ledger, each.read_wall_s)
        ledger = dns_change_ledger.store_provider_records(ledger, self._site, found, each.added)
        each.added = {key: why for key, why in each.added.items() if key not in found.values}
        await self._save_ledger(
            stored, dns_change_ledger.drop_settled_removals(ledger, found, self._expired_removal_ids(began_s), done)
        )
        each.read_s = self._clocks.now_s()
        return found

    def _expired_removal_ids(self, now_s: float) -> set[str]:
        return {id for id, seen_s in self._removals_s.items() if now_s - seen_s >= DOUBT_S}

    async def _apply_change(
        self,
        each: _RecordSetState,
        stored: StoredRecord[DnsDutyState],
        ledger: DnsDutyState,
        records: DnsRecordSet,
        step: DnsStep,
        asked_s: float,
    ) -> None:
        id = f"{self._me}-{stored.revision}"
        announced = dns_change_ledger.record_pending_step(ledger, each.name, step, id, self._clocks.wall_s())
        stored = await self._save_ledger(stored, announced)
        if self._clocks.now_s() - asked_s > _SEND_WITHIN_S:
            return
        _log.info("changing DNS", name=each.name, address=step.address, adds=step.adds, why=step.why)
        # Set before the call, which is cancelled if the duty passes to another node.
        doubted_until_s, each.read_s = each.doubted_until_s, -math.inf
        each.doubted_until_s = self._clocks.now_s() + DOUBT_S
        try:
            await self._send_to_provider(each, records, step)
        except DnsChanged:
            self._record_failure(each, "its records change while they are written")
            return
        except DnsError as failure:
            self._record_failure(each, failure.message)
            return
        each.doubted_until_s = doubted_until_s
        found = await self._read_into_ledger(each, stored, stored.value, done=id)
        if found is not None and (step.address in found.values) != step.adds:
            self._record_failure(each, f"the provider accepts the change of {step.address}, but ignores it")
        elif found is not None:
            each.problem, each.failures = "", 0

    async def _send_to_provider(self, each: _RecordSetState, records: DnsRecordSet, step: DnsStep) -> None:
        assert self._site.ttl_s is not None
        if not step.adds:
            await self._provider.remove_record(records, step.address)
            return
        each.added[step.address] = step.why
        await self._provider.add_record(records, step.address, self._site.ttl_s)
        if step.address in records.values:
            each.shortened = records.ttl_s

    def _record_failure(self, each: _RecordSetState, why: str) -> None:
        _log.warning("the DNS provider fails", name=each.name, kind=each.kind, why=why)
        each.problem, each.failures = f"{each.name}: {why}", min(each.failures + 1, 10)
        each.paused_until_s = self._clocks.now_s() + min(2.0 ** (each.failures - 1), _MOST_PAUSE_S)

    def _add_writer_status(self, ledger: DnsDutyState, wall_s: float) -> DnsDutyState:
        """Add this holder's name, its problem, and the time of its oldest read."""
        problem = next((each.problem for each in self._names if each.problem), "")
        oldest_wall_s = min(each.read_wall_s for each in self._names)
        if not problem and not oldest_wall_s:
            # A new holder has not yet seen that its predecessor's problem is gone.
            problem = ledger.problem
        problems = {(each.name, each.kind): each.problem for each in self._names}
        return replace(
            ledger,
            trials=tuple(failover_trial.end_trial_on_problem(each, problems) for each in ledger.trials),
            node=self._me,
            wall_s=wall_s,
            read_wall_s=max(oldest_wall_s, ledger.read_wall_s),
            problem=problem,
            problem_wall_s=(ledger.problem_wall_s or wall_s) if problem else 0.0,
        )

    async def _save_ledger(
        self, stored: StoredRecord[DnsDutyState], ledger: DnsDutyState
    ) -> StoredRecord[DnsDutyState]:
        """Write the ledger.  Raises DutyLost if another node has written it, or StoreError."""
        signed = self._add_writer_status(ledger, self._clocks.wall_s())
        saved = await self._shared.records.compare_and_swap(stored, signed)
        if saved is None:
            raise DutyLost("another node has written the DNS ledger")
        self._revision, self._saved_s = saved.revision, self._clocks.now_s()
        return saved
