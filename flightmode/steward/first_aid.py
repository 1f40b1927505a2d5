"""The duty `first-aid`: looks at the primary, reports the causes, and applies the remedies.

It needs no claim, because only one server is primary.  It tells every node what it sees and does,
so that alerts, commands and the record work while etcd does not answer.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, Protocol

import structlog

from flightmode.errors import PostgresError, RecordUnreadable, StoreError
from flightmode.first_aid import choose_remedies
from flightmode.first_aid.diagnose_causes import diagnose_causes
from flightmode.first_aid.lock_queues import LockQueues
from flightmode.first_aid.pool_holders import is_filled_by_leaks, is_held_by_one_statement, may_fill_a_pool
from flightmode.model.monitoring.first_aid import (
    AUTOMATIC,
    FRESH_S,
    NEWS_S,
    PATH,
    REPORT_PATH,
    WRAPAROUND_AGE,
    AppliedRemedy,
    FirstAidReport,
    FirstAidState,
    Remedy,
    RemedyKind,
    RemedyOutcome,
    RemedyRequest,
    merge_applied_remedies,
)
from flightmode.model.postgres.postgres_activity import FullPool, PostgresActivity, PostgresSession
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.traffic import proxy_traffic
from flightmode.model.traffic.customer_verdict import CAUSES_PATH, HarmCauses
from flightmode.pki.private_files import make_private_directory
from flightmode.steward.duty import DutyContext
from flightmode.steward.full_pools import PoolSettings, find_full_pools, find_longest_wait_s
from flightmode.steward.offline_state_file import LocalStateFile
from flightmode.store import codec
from flightmode.store.alert_requests import OwnerFlight
from flightmode.store.first_aid_log_files import DONE, LOOKED, decode_acts, read_recorded_acts

_log = structlog.get_logger("steward.first_aid")

NAME: Final = "first-aid"
EVERY_S: Final = 4.0
"""Less than the steward's tick, so that it runs at each."""
_TOLD: Final = 12
"""How many acts one report carries.  The API refuses long requests."""
_INTERRUPTED: Final = "It was interrupted, because the steward or the primary has changed."
_UNCHECKED: Final = "It is unknown whether the pool's clients are served again."
_SERVED_S: Final = 2.0
"""A pool is free again if no client has waited this long."""
_SETTLES_S: Final = 3.0
"""An earlier report could not show a pool that has filled again at once."""
_REPORTED_S: Final = 20.0
"""How long a remedy waits for the proxy's report."""


class FirstAidServer(Protocol):
    """This node's PostgreSQL.  Its methods raise PostgresError."""

    async def read_activity(self) -> PostgresActivity | None:
        """Return what it is doing, or None if it is a standby."""

    async def cancel_statement(self, one: PostgresSession) -> RemedyOutcome:
        """Cancel a statement, unless it has moved on."""

    async def terminate_session(self, one: PostgresSession) -> RemedyOutcome:
        """End a session, unless it has moved on."""

    async def list_read_only_pids(self) -> frozenset[int]:
        """Return the sessions whose open transactions have only read."""

    async def signal_read_only_sessions(
        self, kind: RemedyKind, sessions: Sequence[PostgresSession]
    ) -> Sequence[RemedyOutcome]:
        """Cancel or end each session, unless it has written or moved on."""

    async def close(self) -> None:
        """Close the connection."""


class NodeBroadcaster(Protocol):
    """The APIs of all nodes."""

    async def post_to_all(self, path: str, body: Mapping[str, Any]) -> None:
        """Post a report to every node."""

    async def get_from_all(self, path: str) -> Sequence[Mapping[str, Any]]:
        """Return the answers of the nodes that answer."""


@dataclass(frozen=True, slots=True)
class FirstAidDependencies:
    """What the duty works with."""

    server: FirstAidServer
    freeze: Callable[[], Awaitable[Sequence[str]]]
    """Vacuums the oldest tables, and returns what has stayed old."""
    nodes: NodeBroadcaster
    flight: Callable[[], Awaitable[OwnerFlight | None]]
    """Reads the owner's flight from etcd."""
    wall_s: Callable[[], float]
    databases: NodeBroadcaster
    """The nodes whose requests count.  The witness could invent one."""
    pools: PoolSettings


def _describe_unknown_outcome(failure: PostgresError) -> str:
    return f"The outcome is unknown: {escape_unprintable(failure.message[:300])}."


class FirstAidDuty:
    """One database node's part of the duty."""

    def __init__(self, me: str, setting: str, room: Path, means: FirstAidDependencies) -> None:
        """`setting` is `alerts.first_aid`, and `room` is the steward's directory."""
        self._me, self._setting, self._room, self._means = me, setting, room, means
        self._done, self._flight = (LocalStateFile(room / DONE), LocalStateFile(room / "first-aid-flight.json"))
        self._vacuum: tuple[AppliedRemedy, asyncio.Future[Sequence[str]]] | None = None
        self._pool_checks: dict[AppliedRemedy, tuple[FullPool, str]] = {}
        """The remedies that wait for a later report, each with its pool and the address of that pool's proxy."""
        self._said = (HarmCauses(), FirstAidReport())
        self._looks: list[tuple[float, PostgresActivity]] = []
        """The looks of the last seconds with their times, newest first."""

    async def work(self, context: DutyContext) -> None:
        """Run one round with etcd.  A standby keeps the flight too, because it may take over."""
        try:
            flight = await self._means.flight()
        except StoreError as silence:
            _log.warning("the flight can't be read, so its copy counts", why=silence.message)
        else:
            if flight is None:
                self._flight.remove()
            elif codec.dump(flight) != self._flight.read():
                self._flight.write(codec.dump(flight))
        if context.is_leader:
            await self.work_without_etcd()
        else:
            await self._means.server.close()
            await self._stop_remedies()

    async def work_without_etcd(self) -> None:
        """Run one round, if this node's server is the primary.  Raises PostgresError."""
        # Before the look, which must show what the vacuum has left.
        vacuum = self._vacuum if self._vacuum is not None and self._vacuum[1].done() else None
        activity = await self._means.server.read_activity()
        if activity is None:
            await self._stop_remedies()
            return
        if vacuum is not None:
            self._vacuum = None
            self._record_remedy(self._evaluate_vacuum(*vacuum, activity))
        await self._check_freed_pools(activity)
        self._close_interrupted_remedies()
        activity = await self._add_full_pools(activity)
        plan = self._plan_remedies(activity)
        chosen = await self._approved_remedies(plan, activity)
        for remedy, request in chosen:
            await self._apply_remedy(remedy, request, activity)
        earlier_looks = self._remember_look(activity)
        if chosen:
            activity = await self._means.server.read_activity() or PostgresActivity()
            plan = self._plan_remedies(activity)
        await self._post_report(diagnose_causes(activity, plan, earlier_looks), plan)
        self._record_check_time()

    async def _add_full_pools(self, activity: PostgresActivity) -> PostgresActivity:
        """Add what the remedies for a pool need.  On an ordinary day, this asks nobody."""
        if not may_fill_a_pool(activity.sessions):
            return activity
        full_pools = find_full_pools(await self._means.databases.get_from_all(proxy_traffic.PATH), self._means.pools)
        if not full_pools:
            return activity
        return replace(activity, full_pools=full_pools, read_only_pids=await self._means.server.list_read_only_pids())

    async def _check_freed_pools(self, activity: PostgresActivity) -> None:
        """Judge the remedies for pools by what the proxies have reported since."""
        if not self._pool_checks:
            return
        asked_wall_s = self._means.wall_s()
        answers = await self._means.databases.get_from_all(proxy_traffic.PATH)
        for act, (pool, address) in list(self._pool_checks.items()):
            since_s = asked_wall_s - act.wall_s
            wait_s = find_longest_wait_s(answers, self._means.pools, pool, within_s=since_s - _SETTLES_S)
            if wait_s is None and abs(since_s) < _REPORTED_S:
                continue
            outcome = RemedyOutcome.FAILED
            if wait_s is None:
                verdict = _UNCHECKED
            elif wait_s >= _SERVED_S:
                verdict = f"The pool is still full: clients have waited up to {humanize_duration(wait_s)}."
            elif is_held_by_one_statement(activity.sessions, pool):
                verdict = "The pool is still full: a slow statement holds most of it."
            elif is_filled_by_leaks(activity.sessions, pool, address):
                verdict = "The pool is still full: idle transactions hold all of it."
            else:
                outcome = RemedyOutcome.DONE
                verdict = f"Some seconds later, no client was waiting {_SERVED_S:g} s or more for a connection."
            del self._pool_checks[act]
            self._record_remedy(replace(act, outcome=outcome, seen=f"{act.seen} {verdict}"))

    def _remember_look(self, activity: PostgresActivity) -> list[PostgresActivity]:
        """Return the looks that still count, beginning with this one."""
        wall_s = self._means.wall_s()
        fresh = [(at_s, look) for at_s, look in self._looks if abs(wall_s - at_s) < FRESH_S]
        self._looks = [(wall_s, activity), *fresh]
        return [look for _, look in self._looks]

    def _plan_remedies(self, activity: PostgresActivity) -> tuple[Remedy, ...]:
        return self._drop_second_vacuum(choose_remedies.choose_remedies(activity))

    def _drop_second_vacuum(self, remedies: Sequence[Remedy]) -> tuple[Remedy, ...]:
        return tuple(remedy for remedy in remedies if remedy.kind is not RemedyKind.VACUUM or self._vacuum is None)

    def _plan_automatic_remedies(self, activity: PostgresActivity, wall_s: float) -> tuple[Remedy, ...]:
        copy = self._flight.read()
        flight = None if copy is None else codec.load_if_readable(OwnerFlight, copy)
        is_flying = flight is not None and flight.is_flying(wall_s)
        if not choose_remedies.is_first_aid_automatic(self._setting, flying=is_flying):
            return ()
        background_roles = self._means.pools.background_roles
        return self._drop_second_vacuum(choose_remedies.choose_automatic_remedies(activity, background_roles))

    async def _approved_remedies(
        self, plan: Sequence[Remedy], activity: PostgresActivity
    ) -> list[tuple[Remedy, RemedyRequest | None]]:
        """Return the remedies that a person has asked for, and those that need no person."""
        if not plan:
            return []
        acts, wall_s = (
            merge_applied_remedies((*read_recorded_acts(self._room), *self._load_applied_remedies())),
            self._means.wall_s(),
        )
        answered = {each.wish for each in acts}
        requests = [each for each in await self._fetch_remedy_requests() if each.id not in answered]
        automatic = self._plan_automatic_remedies(activity, wall_s)
        found: list[tuple[Remedy, RemedyRequest | None]] = []
        for remedy in dict.fromkeys((*plan, *automatic)):
            request = next((each for each in requests if remedy.id in each.remedies), None)
            if request is not None:
                found.append((remedy, request))
            elif remedy in automatic and choose_remedies.is_within_rate_limits(remedy, acts, wall_s):
                found.append((remedy, None))
                # It counts against the limits of the next remedy in this round.
                acts += (AppliedRemedy("", remedy, self._me, AUTOMATIC, wall_s, RemedyOutcome.RUNNING, ""),)
        return found

    async def _fetch_remedy_requests(self) -> list[RemedyRequest]:
        found: list[RemedyRequest] = []
        for answer in await self._means.databases.get_from_all(f"{PATH}?acts=no"):
            try:
                found += codec.from_data(FirstAidState, answer).wishes
            except RecordUnreadable as wrong:
                _log.warning("a node's requests can't be read", why=wrong.message)
        return found

    async def _apply_remedy(self, remedy: Remedy, request: RemedyRequest | None, activity: PostgresActivity) -> None:
        by, wish_id = (AUTOMATIC, "") if request is None else (request.by, request.id)
        name, wall_s = uuid.uuid4().hex[:8], self._means.wall_s()
        act = AppliedRemedy(name, remedy, self._me, by, wall_s, RemedyOutcome.RUNNING, "It is running.", wish_id)
        if remedy.obstacle:
            act = replace(act, outcome=RemedyOutcome.FAILED, seen=remedy.obstacle)
        elif remedy.kind is RemedyKind.VACUUM:
            self._vacuum = act, asyncio.ensure_future(self._means.freeze())
        elif remedy.pool_pids:
            outcome, seen = await self._free_pool(remedy, activity)
            act = replace(act, outcome=outcome, seen=seen, wall_s=self._means.wall_s())
            if outcome is RemedyOutcome.DONE:
                act = replace(act, outcome=RemedyOutcome.RUNNING)
                pool = next(pool for pool in activity.full_pools if remedy.pid in pool.pids)
                address = next(session.address for session in activity.sessions if session.pid == remedy.pid)
                self._pool_checks[act] = pool, address
        else:
            one = next(each for each in activity.sessions if each.pid == remedy.pid)
            outcome, seen = await self._cancel_or_terminate(remedy.kind, one)
            act = replace(act, outcome=outcome, seen=seen, wall_s=self._means.wall_s())
        if act.outcome is not RemedyOutcome.NEEDLESS or request is not None:
            self._record_remedy(act)

    async def _free_pool(self, remedy: Remedy, activity: PostgresActivity) -> tuple[RemedyOutcome, str]:
        sessions = [session for session in activity.sessions if session.pid in remedy.pool_pids]
        try:
            outcomes = await self._means.server.signal_read_only_sessions(remedy.kind, sessions)
        except PostgresError as failure:
            return RemedyOutcome.FAILED, _describe_unknown_outcome(failure)
        verb = "cancelled" if remedy.kind is RemedyKind.CANCEL else "ended"
        sentences = {
            RemedyOutcome.FAILED: "{} did not react to the signal.",
            RemedyOutcome.DONE: f"It {verb} {{}}, in which nothing had been written.",
            RemedyOutcome.NEEDLESS: "It left {} alone, which had moved on.",
        }
        noun = "statement" if remedy.kind is RemedyKind.CANCEL else "session"
        worst_first = [outcome for outcome in sentences if outcome in outcomes]
        seen = [sentences[outcome].format(format_count(outcomes.count(outcome), noun)) for outcome in worst_first]
        return worst_first[0], " ".join(seen)

    async def _cancel_or_terminate(self, kind: RemedyKind, one: PostgresSession) -> tuple[RemedyOutcome, str]:
        server = self._means.server
        try:
            outcome = await (server.cancel_statement if kind is RemedyKind.CANCEL else server.terminate_session)(one)
            after = await server.read_activity()
        except PostgresError as failure:
            return RemedyOutcome.FAILED, _describe_unknown_outcome(failure)
        if outcome is RemedyOutcome.NEEDLESS:
            return outcome, "The session had moved on, so it was left alone."
        if outcome is RemedyOutcome.FAILED:
            return outcome, "The session did not react to the signal."
        queues = LockQueues(() if after is None else after.sessions)
        left = len(queues.long_waiting_clients(queues.waits))
        waits = f"{format_count(left, 'session still waits', 'sessions still wait')} for a lock."
        what = "The statement" if kind is RemedyKind.CANCEL else "Its transaction"
        return outcome, f"{what} was rolled back. {waits if left else 'The queue is gone.'}"

    def _evaluate_vacuum(
        self, act: AppliedRemedy, job: asyncio.Future[Sequence[str]], now: PostgresActivity
    ) -> AppliedRemedy:
        """Judge a vacuum by the age that it has left."""
        is_cured = max(now.xid_age, now.multixact_age) < WRAPAROUND_AGE
        seen = f"Now {choose_remedies.describe_xid_usage(now)}."
        try:
            left = job.result()
        except PostgresError as failure:
            seen += f" The vacuum failed: {failure.message[:300]}."
        else:
            if now.horizon is not None and now.horizon.age >= WRAPAROUND_AGE:
                seen += f" {choose_remedies.describe_vacuum_blocker(now.horizon)}"
            elif left and not is_cured:
                seen += f" It could not freeze {left[0][:300]}."
        outcome = RemedyOutcome.DONE if is_cured else RemedyOutcome.FAILED
        return replace(act, outcome=outcome, seen=escape_unprintable(seen), wall_s=self._means.wall_s())

    async def _stop_remedies(self) -> None:
        """Stop the vacuum and the checks of pools, because this node is not the primary."""
        self._pool_checks.clear()
        running, self._vacuum = self._vacuum, None
        if running is not None:
            running[1].cancel()
            await asyncio.gather(running[1], return_exceptions=True)
        if self._close_interrupted_remedies():
            await self._post_report(HarmCauses(), ())

    def _close_interrupted_remedies(self) -> bool:
        """Close the records of remedies that nobody follows any more.  Returns whether there were any."""
        followed_ids = {act.id for act in self._pool_checks}
        if self._vacuum is not None:
            followed_ids.add(self._vacuum[0].id)
        running = (act for act in self._load_applied_remedies() if act.outcome is RemedyOutcome.RUNNING)
        lost = [act for act in running if act.id not in followed_ids]
        for act in lost:
            seen = f"{act.seen} {_UNCHECKED}" if act.remedy.pool_pids else _INTERRUPTED
            self._record_remedy(replace(act, outcome=RemedyOutcome.FAILED, seen=seen, wall_s=self._means.wall_s()))
        return bool(lost)

    def _load_applied_remedies(self) -> tuple[AppliedRemedy, ...]:
        return decode_acts(self._done.read())

    def _record_remedy(self, act: AppliedRemedy) -> None:
        what, statement = act.remedy.what, act.remedy.statement
        _log.warning("first aid", what=what, statement=statement, by=act.by, seen=act.seen)
        self._done.write(codec.dump(FirstAidReport(acts=merge_applied_remedies((*self._load_applied_remedies(), act)))))

    async def _post_report(self, found: HarmCauses, plan: tuple[Remedy, ...]) -> None:
        """Post what there is to say, and once more when that has become nothing."""
        wall_s, nodes = self._means.wall_s(), self._means.nodes
        news = tuple(each for each in self._load_applied_remedies() if abs(wall_s - each.wall_s) < NEWS_S)
        report, (said, reported) = FirstAidReport(plan, news[-_TOLD:]), self._said
        self._said = found, report
        if found != HarmCauses() or said != HarmCauses():
            await nodes.post_to_all(CAUSES_PATH, {"causes": codec.to_data(found)})
        if report != FirstAidReport() or reported != FirstAidReport():
            await nodes.post_to_all(REPORT_PATH, {"report": codec.to_data(report)})

    def _record_check_time(self) -> None:
        """Let the API tell "nothing to do" from "nobody looks"."""
        try:
            make_private_directory(self._room)
            (self._room / LOOKED).touch()
        except OSError as broken:
            _log.warning("the time of the last look can't be saved", why=str(broken))
