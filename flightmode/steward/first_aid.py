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

from flightmode.alert.requests import Flight
from flightmode.errors import PostgresError, RecordUnreadable, StoreError
from flightmode.first_aid import rule
from flightmode.first_aid.causes import causes
from flightmode.first_aid.locks import Queues
from flightmode.model.activity import Activity, Session
from flightmode.model.customers import CAUSES_PATH, Causes
from flightmode.model.first_aid import (
    AUTOMATIC,
    NEWS_S,
    PATH,
    REPORT_PATH,
    WRAPAROUND_AGE,
    Act,
    Kind,
    Outcome,
    Remedy,
    Report,
    Standing,
    Wish,
    merged,
)
from flightmode.model.plural import counted
from flightmode.model.printable import printable
from flightmode.pki.files import make_directory
from flightmode.steward.duty import DutyContext
from flightmode.steward.state_file import KeptFile
from flightmode.store import codec
from flightmode.store.first_aid_files import DONE, LOOKED, acts_of, recorded

_log = structlog.get_logger("steward.first_aid")

NAME: Final = "first-aid"
EVERY_S: Final = 4.0
"""Less than the steward's tick, so that it runs at each."""
_TOLD: Final = 12
"""How many acts one report carries.  The API refuses long requests."""
_INTERRUPTED: Final = "It was interrupted, because the steward or the primary has changed."


class Server(Protocol):
    """This node's PostgreSQL.  Its methods raise PostgresError."""

    async def look(self) -> Activity | None:
        """Return what it is doing, or None if it is a standby."""

    async def cancel(self, one: Session) -> Outcome:
        """Cancel a statement, unless it has moved on."""

    async def terminate(self, one: Session) -> Outcome:
        """End a session, unless it has moved on."""

    async def close(self) -> None:
        """Close the connection."""


class Nodes(Protocol):
    """The APIs of all nodes."""

    async def tell(self, path: str, body: Mapping[str, Any]) -> None:
        """Post a report to every node."""

    async def ask_all(self, path: str) -> Sequence[Mapping[str, Any]]:
        """Return the answers of the nodes that answer."""


@dataclass(frozen=True, slots=True)
class Means:
    """What the duty works with."""

    server: Server
    freeze: Callable[[], Awaitable[Sequence[str]]]
    """Vacuums the oldest tables, and returns what has stayed old."""
    nodes: Nodes
    flight: Callable[[], Awaitable[Flight | None]]
    """Reads the owner's flight from etcd."""
    wall_s: Callable[[], float]
    databases: Nodes
    """The nodes whose requests count.  The witness could invent one."""


class FirstAid:
    """One database node's part of the duty."""

    def __init__(self, me: str, setting: str, room: Path, means: Means) -> None:
        """`setting` is `alerts.first_aid`, and `room` is the steward's directory."""
        self._me, self._setting, self._room, self._means = me, setting, room, means
        self._done, self._flight = KeptFile(room / DONE), KeptFile(room / "first-aid-flight.json")
        self._vacuum: tuple[Act, asyncio.Future[Sequence[str]]] | None = None
        self._said = (Causes(), Report())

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
        if context.leads:
            await self.alone()
        else:
            await self._means.server.close()
            await self._stand_back()

    async def alone(self) -> None:
        """Run one round, if this node's server is the primary.  Raises PostgresError."""
        # Before the look, which must show what the vacuum has left.
        vacuum = self._vacuum if self._vacuum is not None and self._vacuum[1].done() else None
        activity = await self._means.server.look()
        if activity is None:
            await self._stand_back()
            return
        if vacuum is not None:
            self._vacuum = None
            self._record(self._ended(*vacuum, activity))
        self._note_interruptions()
        plan = self._plan(activity)
        chosen = await self._chosen(plan)
        for remedy, wish in chosen:
            await self._apply(remedy, wish, activity)
        if chosen:
            activity = await self._means.server.look() or Activity()
            plan = self._plan(activity)
        await self._tell(causes(activity, plan), plan)
        self._note_look()

    def _plan(self, activity: Activity) -> tuple[Remedy, ...]:
        found = rule.remedies(activity)
        return tuple(x for x in found if x.kind is not Kind.VACUUM or self._vacuum is None)

    async def _chosen(self, plan: Sequence[Remedy]) -> list[tuple[Remedy, Wish | None]]:
        """Return the remedies that a person has asked for, and those that need no person."""
        if not plan:
            return []
        acts, wall_s = merged((*recorded(self._room), *self._mine())), self._means.wall_s()
        answered = {each.wish for each in acts}
        wishes = [each for each in await self._wishes() if each.id not in answered]
        copy = self._flight.read()
        flight = None if copy is None else codec.load_known(Flight, copy)
        is_on = rule.is_on(self._setting, flying=flight is not None and flight.flying(wall_s))
        found: list[tuple[Remedy, Wish | None]] = []
        for remedy in plan:
            wish = next((each for each in wishes if remedy.id in each.remedies), None)
            if wish is not None or (is_on and rule.within_limits(remedy, acts, wall_s)):
                found.append((remedy, wish))
        return found

    async def _wishes(self) -> list[Wish]:
        found: list[Wish] = []
        for answer in await self._means.databases.ask_all(f"{PATH}?acts=no"):
            try:
                found += codec.from_data(Standing, answer).wishes
            except RecordUnreadable as wrong:
                _log.warning("a node's requests can't be read", why=wrong.message)
        return found

    async def _apply(self, remedy: Remedy, wish: Wish | None, activity: Activity) -> None:
        by, wish_id = (AUTOMATIC, "") if wish is None else (wish.by, wish.id)
        name, wall_s = uuid.uuid4().hex[:8], self._means.wall_s()
        act = Act(name, remedy, self._me, by, wall_s, Outcome.RUNNING, "It is running.", wish_id)
        if remedy.obstacle:
            act = replace(act, outcome=Outcome.FAILED, seen=remedy.obstacle)
        elif remedy.kind is Kind.VACUUM:
            self._vacuum = act, asyncio.ensure_future(self._means.freeze())
        else:
            one = next(each for each in activity.sessions if each.pid == remedy.pid)
            outcome, seen = await self._signal(remedy.kind, one)
            act = replace(act, outcome=outcome, seen=seen, wall_s=self._means.wall_s())
        if act.outcome is not Outcome.NEEDLESS or wish is not None:
            self._record(act)

    async def _signal(self, kind: Kind, one: Session) -> tuple[Outcome, str]:
        server = self._means.server
        try:
            outcome = await (server.cancel if kind is Kind.CANCEL else server.terminate)(one)
            after = await server.look()
        except PostgresError as failure:
            return Outcome.FAILED, f"The outcome is unknown: {printable(failure.message[:300])}."
        if outcome is Outcome.NEEDLESS:
            return outcome, "The session had moved on, so it was left alone."
        if outcome is Outcome.FAILED:
            return outcome, "The session did not react to the signal."
        queues = Queues(() if after is None else after.sessions)
        left = len(queues.stuck(queues.waits))
        waits = f"{counted(left, 'session still waits', 'sessions still wait')} for a lock."
        what = "The statement" if kind is Kind.CANCEL else "Its transaction"
        return outcome, f"{what} was rolled back. {waits if left else 'The queue is gone.'}"

    def _ended(self, act: Act, job: "asyncio.Future[Sequence[str]]", now: Activity) -> Act:
        """Judge a vacuum by the age that it has left."""
        is_cured = max(now.xid_age, now.multixact_age) < WRAPAROUND_AGE
        seen = f"Now {rule.ids_used(now)}."
        try:
            left = job.result()
        except PostgresError as failure:
            seen += f" The vacuum failed: {failure.message[:300]}."
        else:
            if now.horizon is not None and now.horizon.age >= WRAPAROUND_AGE:
                seen += f" {rule.held_by(now.horizon)}"
            elif left and not is_cured:
                seen += f" It could not freeze {left[0][:300]}."
        outcome = Outcome.DONE if is_cured else Outcome.FAILED
        return replace(act, outcome=outcome, seen=printable(seen), wall_s=self._means.wall_s())

    async def _stand_back(self) -> None:
        """Stop the vacuum, because this node is not the primary."""
        running, self._vacuum = self._vacuum, None
        if running is not None:
            running[1].cancel()
            await asyncio.gather(running[1], return_exceptions=True)
        if self._note_interruptions():
            await self._tell(Causes(), ())

    def _note_interruptions(self) -> bool:
        """Close the record of a vacuum that no longer runs.  Returns whether there was one."""
        running = (each for each in self._mine() if each.outcome is Outcome.RUNNING)
        lost = list(running) if self._vacuum is None else []
        for act in lost:
            wall_s = self._means.wall_s()
            self._record(replace(act, outcome=Outcome.FAILED, seen=_INTERRUPTED, wall_s=wall_s))
        return bool(lost)

    def _mine(self) -> tuple[Act, ...]:
        return acts_of(self._done.read())

    def _record(self, act: Act) -> None:
        what, statement = act.remedy.what, act.remedy.statement
        _log.warning("first aid", what=what, statement=statement, by=act.by, seen=act.seen)
        self._done.write(codec.dump(Report(acts=merged((*self._mine(), act)))))

    async def _tell(self, found: Causes, plan: tuple[Remedy, ...]) -> None:
        """Post what there is to say, and once more when that has become nothing."""
        wall_s, nodes = self._means.wall_s(), self._means.nodes
        news = tuple(each for each in self._mine() if abs(wall_s - each.wall_s) < NEWS_S)
        report, (said, reported) = Report(plan, news[-_TOLD:]), self._said
        self._said = found, report
        if found != Causes() or said != Causes():
            await nodes.tell(CAUSES_PATH, {"causes": codec.to_data(found)})
        if report != Report() or reported != Report():
            await nodes.tell(REPORT_PATH, {"report": codec.to_data(report)})

    def _note_look(self) -> None:
        """Let the API tell "nothing to do" from "nobody looks"."""
        try:
            make_directory(self._room)
            (self._room / LOOKED).touch()
        except OSError as broken:
            _log.warning("the time of the last look can't be saved", why=str(broken))
