"""Notes what changes in the agent's view, until the steward fetches it for the record.

The API sees every observation of the agent, so the times are exact although the steward asks only
every few seconds.  It stays in memory: the API never waits for a disk.
"""

import secrets
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

import structlog

from flightmode.api.state.agent import AgentFace, Told
from flightmode.api.state.evidence import Inbox
from flightmode.api.state.findings import at, facts_of
from flightmode.decide.describe import PUBLISHED
from flightmode.decide.route import route
from flightmode.model.contact import STALE_S
from flightmode.model.customers import Verdict
from flightmode.model.member import NodeKind
from flightmode.model.record import Event, Kind, Sample
from flightmode.model.record_news import (
    OWN_KEY,
    VERDICTS_S,
    Asked,
    HeardTotals,
    News,
    meaning,
    term_event,
    without_quotations,
)
from flightmode.model.server import Run
from flightmode.model.view import View
from flightmode.preflight.customers import verdict
from flightmode.preflight.evidence import Evidence
from flightmode.preflight.needs import lacking

_log = structlog.get_logger("api.record")

_KEPT: Final = 500
_CALM_S: Final = 5.0
"""How often the verdict is computed while customers are served, and the view stays the same."""
_TROUBLED_S: Final = 0.4
_SILENT: Final = "silent"
_ROUTINE: Final = (PUBLISHED, "renew the right to lead", "extend the primary's permission to run")


class Changes:
    """The changes that one API process has seen."""

    def __init__(self, node: str, face: AgentFace, inbox: Inbox) -> None:
        self._node, self._face, self._inbox = node, face, inbox
        self._process, self._count = secrets.token_hex(4), 0
        self._events: deque[Event] = deque(maxlen=_KEPT)
        self._verdicts = deque([(face.now_s(), Verdict.UNKNOWN)], maxlen=_KEPT)
        self._findings: dict[tuple[str, str], Event] = {}
        self._states: dict[object, tuple[object, ...]] = {}
        """The last state of each thing that is watched."""
        self._decided: tuple[object, ...] = ("",)
        self._judged: tuple[float, object] = (-_CALM_S, None)
        self._began_s, self._has_told = face.now_s(), False
        self.add(Event(face.wall_s(), Kind.START, f"the agent of {node} started", node, "agent"))

    def add(self, event: Event) -> None:
        """Keep an event for the steward."""
        self._count += 1
        key = event.key or f"{OWN_KEY}{self._process}{self._count}"
        self._events.append(replace(event, key=key))

    def problem(self) -> str:
        """Return why this node's steward does not record, as far as it has told."""
        return dict(self._inbox.unrecorded()).get(self._node, "")

    def see(self, tales: Sequence[Told] = ()) -> None:
        """Note the agent's latest view and decisions.  Never raises: the API must go on."""
        try:
            if (view := self._face.view) is not None:
                self._see(view, tales)
        except Exception:
            _log.exception("internal error while noting the view for the record")

    def news(self, asked: Asked, caller: str) -> News:
        """Answer a steward.  Another node's steward asks while its own API is down."""
        is_own = caller == self._node
        if is_own:
            self._inbox.hear_recorder(self._node, asked.unrecorded)
            if self._has_told and not asked.process:
                # A new recorder gets what still holds once more, behind its own start.
                self._findings, self._judged = {}, (-_CALM_S, None)
                self._states = {k: s for k, s in self._states.items() if s != (_SILENT,)}
            self._has_told = True
        self.see()
        now_s, view = self._face.now_s(), self._face.view
        while len(self._verdicts) > 1 and now_s - self._verdicts[1][0] > VERDICTS_S:
            self._verdicts.popleft()
        new = self._count - (asked.after if asked.process == self._process else 0)
        silent_s = now_s - (self._began_s if view is None else view.now_s)
        sample = Sample(self._face.wall_s(), self._verdicts[-1][1])
        return News(
            self._process,
            self._count,
            sample if view is None or silent_s > STALE_S else _with_state(sample, view),
            tuple((now_s - at_s, each) for at_s, each in self._verdicts),
            tuple(self._events)[-new:] if is_own and new > 0 else (),
            tuple(_totals(self._inbox.evidence())),
            silent_s if silent_s > STALE_S else 0.0,
        )

    def _see(self, view: View, tales: Sequence[Told]) -> None:
        count, now_s = self._count, self._face.now_s()
        if now_s - view.now_s > STALE_S:
            self._note_verdict(view.now_s + STALE_S, Verdict.UNKNOWN)
            return
        for tale in tales:
            self._note_decision(tale, view)
        for subject, state, event in _states(view):
            before, self._states[subject] = self._states.get(subject), state
            if before is None and event.code == _SILENT:
                self.add(replace(event, wall_s=self._face.wall_s()))
            elif before != state and (before is not None or event.kind in _FROM_THE_START):
                self.add(event)
        current = at(view, now_s)
        way, (judged_s, writes) = route(current), self._judged
        every_s = _TROUBLED_S if self._verdicts[-1][1].hurts else _CALM_S
        if count != self._count or writes != way.writes or now_s - judged_s >= every_s:
            self._judged = now_s, way.writes
            facts = facts_of(current, way, self._inbox.evidence())
            findings = lacking(facts)
            self._note_verdict(now_s, verdict(facts, findings))
            found = Event(current.wall_s, Kind.FINDING)
            events = (
                replace(found, node=f.node or "", code=f.code, level=str(f.level), hurts=f.hurts)
                for f in reversed(findings)
            )
            self._note_findings({(each.code, each.node): each for each in events}, current.wall_s)

    def _note_verdict(self, now_s: float, now: Verdict) -> None:
        since_s, before = self._verdicts[-1]
        if now is not before:
            self._verdicts.append((max(now_s, since_s), now))

    def _note_findings(self, now: dict[tuple[str, str], Event], wall_s: float) -> None:
        for key, event in self._findings.items():
            if key not in now:
                gone = replace(event, wall_s=wall_s, kind=Kind.FINDING_GONE)
                self.add(replace(gone, text=meaning(event.code)))
        for key, event in reversed(now.items()):
            before = self._findings.get(key)
            if before is None or (before.level, before.hurts) != (event.level, event.hurts):
                self.add(replace(event, text=meaning(event.code)))
        self._findings = now

    def _note_decision(self, tale: Told, view: View) -> None:
        """Keep a decision, unless it repeats the last one or only gives a sign of life."""
        actions = (each.partition(": FAILED: ") for each in tale.did)
        did = tuple(
            without_quotations(words) + ": failed" * bool(failed)
            for words, failed, _ in actions
            if failed or words not in _ROUTINE
        )
        problem = (tale.problem or "").partition(":")[0]
        decided = tale.rule, problem, did
        if decided == self._decided or (not did and decided[:2] == self._decided[:2]):
            return
        self._decided = decided
        text = without_quotations(tale.why) + (f" ({problem})" if problem else "")
        term = 0 if view.store.state is None else view.store.state.term
        self.add(Event(tale.wall_s, Kind.DECISION, text, self._node, tale.rule, term=term, did=did))


_FROM_THE_START: Final = (Kind.TERM, Kind.STOP, Kind.STORE_SILENT)
"""These are news at the first view too."""


def _states(view: View) -> Iterator[tuple[object, tuple[object, ...], Event]]:
    """Yield each thing that is watched, its state, and the event for a change to that state."""
    me, state, wall_s = view.me.name, view.store.state, view.wall_s
    if not view.store.reachable:
        yield "store", (False,), Event(wall_s, Kind.STORE_SILENT, f"etcd does not answer {me}", me)
        return
    yield "store", (True,), Event(wall_s, Kind.STORE_BACK, f"etcd answers {me} again", me)
    if state is not None:
        term = term_event(
            state.since_wall_s, state.term, state.leader, state.previous, state.reason
        )
        yield "term", (state.term, state.leader), term
        for stop in state.stops[-1:]:
            text = without_quotations(stop.what + f", while {stop.load}" * bool(stop.load))
            key = f"stop:{stop.wall_s:.3f}"
            yield "stop", (key,), Event(stop.wall_s, Kind.STOP, text, key=key)
        text = f"commits wait for {', '.join(state.sync) or 'no standby'}"
        mode = Event(wall_s, Kind.MODE, text, state.leader, str(state.mode), term=state.term)
        yield "mode", (state.mode, state.sync), mode
    for seen in view.store.members:
        name, silent_s = seen.member.name, view.now_s - seen.changed_s
        if seen.changed_s < 0:
            # It has not reported since this agent started.  etcd keeps removed nodes too.
            first_s = view.store.first_read_s
            silent_s = 0.0 if first_s is None else view.now_s - first_s
            if view.policy.node(name) is None or silent_s <= view.policy.member_fresh_s:
                continue
        if silent_s > view.policy.member_fresh_s:
            event = Event(wall_s - silent_s, Kind.NODE, f"{name} fell silent", name, _SILENT)
        elif seen.member.kind is NodeKind.WITNESS:
            event = Event(wall_s, Kind.NODE, f"the witness {name} reports", name, "witness")
        else:
            run = str(seen.member.run)
            event = Event(wall_s, Kind.NODE, f"PostgreSQL on {name}: {run}", name, run)
        yield ("node", name), (event.code,), event


def _with_state(sample: Sample, view: View) -> Sample:
    state = view.store.state
    if state is None:
        return sample
    sample = replace(sample, leader=state.leader, term=state.term, mode=str(state.mode))
    since_s = view.now_s - view.policy.member_fresh_s
    heard = {e.member.name: e.member for e in view.store.members if e.changed_s >= max(since_s, 0)}
    leader = heard.pop(state.leader, None)
    behind = [int(each.replayed) for each in heard.values() if each.run is Run.STANDBY]
    if leader is None or leader.run is not Run.PRIMARY or not behind or not min(behind):
        return sample
    return replace(sample, lag_bytes=max(int(leader.position) - min(behind), 0))


def _totals(evidence: Evidence) -> Iterator[HeardTotals]:
    for heard in evidence.proxies:
        if heard.traffic is not None and heard.traffic.totals is not None:
            yield HeardTotals("proxy", heard.proxy, heard.ago_s, heard.traffic.totals)
    for entry in () if evidence.entry is None else evidence.entry.seen.entries:
        if entry.report.totals is not None:
            yield HeardTotals("entry", entry.report.machine, entry.ago_s, entry.report.totals)
