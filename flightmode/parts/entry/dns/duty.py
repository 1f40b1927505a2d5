"""The duty `dns`: one database node removes dead addresses from DNS, and adds healthy ones.

`DnsWriter.work` reads all nodes' probes from etcd, asks `rules/next_change.py` for the next step, and sends that
to the provider.  Each change is written to the ledger in etcd before it is sent.  So nothing changes without
etcd, and a new holder of the duty knows which of its predecessor's calls may still arrive.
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
from flightmode.parts.entry.dns.rules.ledger import (
    drop_settled_removals,
    expire_ejections,
    last_read_records,
    record_pending_step,
    store_provider_records,
)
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
_EVERY_S: Final = 4.0
_LASTS_S: Final = 10.0
"""The duty's lease.  It is less than the default `after_s`, because the holder may die together with an entry."""
_SEND_WITHIN_S: Final = 5.0
"""A change is only sent this soon after the read from etcd on which it is based."""
_CURRENT_S: Final = 3.0
"""Records that were read longer ago are read again before a change."""
_AFTER_DOUBT_EVERY_S: Final = 15.0
_HEARTBEAT_S: Final = 45.0
"""An unchanged ledger is written this often, to show that the duty runs."""
_LONGEST_BACKOFF_S: Final = 30.0
_MOST_CALLS: Final = 50


@dataclass(slots=True)
class _TrackedRecordSet:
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
    """The reason for each address that was added, until a read shows it."""
    shortened_ttl_s: int | None = None
    """The TTL that was already corrected once.  A provider may round it up again."""


class DnsWriter:
    """Carries out the steps of `rules/next_change.py`."""

    def __init__(
        self, me: str, site: EntrySite, provider: DnsProvider, shared: EntryStateCache, clocks: StewardClocks
    ) -> None:
        self._me = me
        self._site = site
        self._provider = provider
        self._shared = shared
        self._clocks = clocks
        self._tracked = [_TrackedRecordSet(name, kind) for kind in ("A", "AAAA") for name in site.domains]
        self._removals_s: dict[str, float] = {}
        """When this process first saw each removal in the ledger."""
        self._revision = -1
        self._saved_s = -math.inf

    def duty(self, urgent: Callable[[float], bool]) -> Duty:
        return Duty(NAME, DutyPlacement.ANYWHERE, _EVERY_S, self.work, _LASTS_S, urgent=urgent)

    async def work(self, _: DutyContext) -> None:
        """Read and change records until nothing is left to do."""
        for count in range(_MOST_CALLS):
            # After a change, a cached snapshot would lack the ledger that was just written.
            snapshot = await (self._shared.read(0.0) if count else self._shared.read())
            stored = snapshot.state.dns
            health = health_by_address(self._site, snapshot.probes)
            self._track_ledger_changes(stored)
            ledger = expire_ejections(stored.value, health, self._clocks.wall_s())
            situation = DnsSituation(self._site, health, ledger, snapshot.state.wishes.value)
            trial_domain = failover_trial.find_due_domain(situation, snapshot.state.trials, self._clocks.wall_s())
            ledger = failover_trial.end_blocked_trial(situation, trial_domain)
            situation = replace(situation, ledger=ledger)
            if not await self._make_next_provider_call(situation, stored, snapshot.asked_s, trial_domain):
                is_due = self._clocks.now_s() - self._saved_s >= _HEARTBEAT_S
                if is_due or self._add_writer_status(ledger, stored.value.wall_s) != stored.value:
                    await self._save_ledger(stored, ledger)
                return

    def _track_ledger_changes(self, stored: StoredRecord[DnsDutyState]) -> None:
        """Note the ledger's removals, and distrust all that was read if another has written."""
        now_s = self._clocks.now_s()
        known = self._removals_s
        self._removals_s = {removal.id: known.get(removal.id, now_s) for removal in stored.value.removals}
        if stored.revision != self._revision:
            self._revision = stored.revision
            for tracked in self._tracked:
                tracked.read_s = -math.inf
                tracked.doubted_until_s = now_s + DOUBT_S

    async def _make_next_provider_call(
        self, situation: DnsSituation, stored: StoredRecord[DnsDutyState], asked_s: float, trial_domain: str
    ) -> bool:
        """Make the most urgent call to the provider.  Return whether there was one.

        `trial_domain` is the name whose failover `preflight` wants tried, or "".
        """
        now_s = self._clocks.now_s()
        ready = [tracked for tracked in self._tracked if now_s >= tracked.paused_until_s]
        for tracked, records, step in self._list_due_changes(situation, ready, trial_domain):
            if now_s - tracked.read_s > _CURRENT_S:
                await self._read_into_ledger(tracked, stored, situation.ledger)
            else:
                await self._apply_change(tracked, stored, situation.ledger, records, step, asked_s)
            return True
        for tracked in ready:
            if self._is_read_due(tracked, situation.ledger):
                if await self._read_into_ledger(tracked, stored, situation.ledger) is not None:
                    tracked.problem = ""
                    tracked.failures = 0
                return True
        return False

    def _list_due_changes(
        self, situation: DnsSituation, ready: list[_TrackedRecordSet], trial_domain: str
    ) -> Iterator[tuple[_TrackedRecordSet, DnsRecordSet, DnsStep]]:
        """Yield the changes that are due.  That of a trial comes last."""
        last_read = ((tracked, last_read_records(situation.ledger, tracked.name, tracked.kind)) for tracked in ready)
        known = [(tracked, records) for tracked, records in last_read if records is not None]
        for tracked, records in known:
            if step := self._choose_change(situation, tracked, records):
                yield tracked, records, step
        if step := failover_trial.plan_removal(situation, trial_domain):
            place = (trial_domain, dns_record_type(step.address))
            yield from ((tracked, records, step) for tracked, records in known if (tracked.name, tracked.kind) == place)

    def _choose_change(
        self, situation: DnsSituation, tracked: _TrackedRecordSet, records: DnsRecordSet
    ) -> DnsStep | None:
        is_new_ttl = records.ttl_s != tracked.shortened_ttl_s
        return choose_next_step(situation, records) or (plan_ttl_reduction(situation, records) if is_new_ttl else None)

    def _is_read_due(self, tracked: _TrackedRecordSet, ledger: DnsDutyState) -> bool:
        is_doubted = tracked.read_s < tracked.doubted_until_s or bool(ledger.removals)
        records = last_read_records(ledger, tracked.name, tracked.kind)
        # The user is about to change these, and customers then wait for the certificate.
        is_awaited = bool(records and records.values and is_pointed_elsewhere(self._site, ledger, records))
        every_s = _AFTER_DOUBT_EVERY_S if is_doubted or is_awaited else IDLE_READ_S
        return bool(tracked.problem) or self._clocks.now_s() - tracked.read_s >= every_s

    async def _read_into_ledger(
        self,
        tracked: _TrackedRecordSet,
        stored: StoredRecord[DnsDutyState],
        ledger: DnsDutyState,
        confirmed_id: str = "",
    ) -> DnsRecordSet | None:
        """Read the records into the ledger.  `confirmed_id` is a removal that the provider has confirmed.

        The write fails if the ledger has changed since `stored`, which was read before.  So the
        ledger never shows an address that another writer has removed meanwhile.
        """
        began_s = self._clocks.now_s()
        try:
            records = await self._provider.read_records(tracked.name, tracked.kind)
        except DnsError as failure:
            self._record_failure(tracked, failure.message)
            await self._save_ledger(stored, ledger)
            return None
        tracked.read_wall_s = self._clocks.wall_s()
        ledger = self._add_writer_status(ledger, tracked.read_wall_s)
        ledger = store_provider_records(ledger, self._site, records, tracked.added)
        tracked.added = {address: why for address, why in tracked.added.items() if address not in records.values}
        ledger = drop_settled_removals(ledger, records, self._expired_removal_ids(began_s), confirmed_id)
        await self._save_ledger(stored, ledger)
        tracked.read_s = self._clocks.now_s()
        return records

    def _expired_removal_ids(self, now_s: float) -> set[str]:
        return {removal_id for removal_id, seen_s in self._removals_s.items() if now_s - seen_s >= DOUBT_S}

    async def _apply_change(
        self,
        tracked: _TrackedRecordSet,
        stored: StoredRecord[DnsDutyState],
        ledger: DnsDutyState,
        records: DnsRecordSet,
        step: DnsStep,
        asked_s: float,
    ) -> None:
        """Write the step to the ledger, send it to the provider, and read the records back."""
        removal_id = f"{self._me}-{stored.revision}"
        announced = record_pending_step(ledger, tracked.name, step, removal_id, self._clocks.wall_s())
        stored = await self._save_ledger(stored, announced)
        if self._clocks.now_s() - asked_s > _SEND_WITHIN_S:
            return
        _log.info("changing DNS", name=tracked.name, address=step.address, adds=step.adds, why=step.why)
        # Set before the call, which is cancelled if the duty passes to another node.
        doubted_until_s = tracked.doubted_until_s
        tracked.read_s = -math.inf
        tracked.doubted_until_s = self._clocks.now_s() + DOUBT_S
        try:
            await self._send_to_provider(tracked, records, step)
        except DnsChanged:
            self._record_failure(tracked, "its records change while they are written")
            return
        except DnsError as failure:
            self._record_failure(tracked, failure.message)
            return
        tracked.doubted_until_s = doubted_until_s
        confirmed = await self._read_into_ledger(tracked, stored, stored.value, confirmed_id=removal_id)
        if confirmed is not None and (step.address in confirmed.values) != step.adds:
            self._record_failure(tracked, f"the provider accepts the change of {step.address}, but ignores it")
        elif confirmed is not None:
            tracked.problem = ""
            tracked.failures = 0

    async def _send_to_provider(self, tracked: _TrackedRecordSet, records: DnsRecordSet, step: DnsStep) -> None:
        assert self._site.ttl_s is not None
        if not step.adds:
            await self._provider.remove_record(records, step.address)
            return
        tracked.added[step.address] = step.why
        await self._provider.add_record(records, step.address, self._site.ttl_s)
        if step.address in records.values:
            tracked.shortened_ttl_s = records.ttl_s

    def _record_failure(self, tracked: _TrackedRecordSet, why: str) -> None:
        _log.warning("the DNS provider fails", name=tracked.name, kind=tracked.kind, why=why)
        tracked.problem = f"{tracked.name}: {why}"
        tracked.failures = min(tracked.failures + 1, 10)
        tracked.paused_until_s = self._clocks.now_s() + min(2.0 ** (tracked.failures - 1), _LONGEST_BACKOFF_S)

    def _add_writer_status(self, ledger: DnsDutyState, wall_s: float) -> DnsDutyState:
        """Add this holder's name, its problem, and the time of its oldest read."""
        problem = next((tracked.problem for tracked in self._tracked if tracked.problem), "")
        oldest_wall_s = min(tracked.read_wall_s for tracked in self._tracked)
        if not problem and not oldest_wall_s:
            # A new holder has not yet seen that its predecessor's problem is gone.
            problem = ledger.problem
        problems = {(tracked.name, tracked.kind): tracked.problem for tracked in self._tracked}
        return replace(
            ledger,
            trials=tuple(failover_trial.end_trial_on_problem(trial, problems) for trial in ledger.trials),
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
        with_status = self._add_writer_status(ledger, self._clocks.wall_s())
        saved = await self._shared.records.compare_and_swap(stored, with_status)
        if saved is None:
            raise DutyLost("another node has written the DNS ledger")
        self._revision = saved.revision
        self._saved_s = self._clocks.now_s()
        return saved
