"""Finds the events that etcd has with their times: terms, alerts, deeds and drills."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from flightmode.alert.book import Book
from flightmode.alert.requests import DUTY
from flightmode.model.cluster import HistoryEntry
from flightmode.model.deeds import Deeds
from flightmode.model.drill import DRILL_DUTY, Drills, Verdict
from flightmode.model.record import Event, Kind
from flightmode.model.record_news import meaning, term_event, without_quotations
from flightmode.store import codec, keys
from flightmode.store.port import Store

_MOST_TERMS: Final = 100


class StoreEvents:
    """Reads the records, and returns each event once."""

    def __init__(self, store: Store, cluster: str) -> None:
        self._store, self._cluster = store, cluster
        self._term: int | None = None
        self._known: dict[str, set[str]] = {}
        """The keys of the events that each record had at the last read."""

    async def read(self, term: int, add: Callable[[Event], None]) -> None:
        """Pass the new events to `add`.  The history is read only in a new `term`.

        Raises StoreError.
        """
        cluster, read = self._cluster, self._store.read
        alerts, drills = keys.report(cluster, DUTY), keys.report(cluster, DRILL_DUTY)
        self.take_book(codec.load_at(Book, await read(alerts), alerts), add)
        found = codec.load_at(Drills, await read(drills), drills) or Drills()
        self._take("drills", _of_drills(found), add)
        log = codec.load_at(Deeds, await read(keys.deeds(cluster)), keys.deeds(cluster))
        self._take("deeds", _of_deeds(log or Deeds()), add)
        if term != self._term:
            taken = await read(keys.histories(cluster))
            names = sorted(taken.entries)[-_MOST_TERMS:]
            history = filter(None, (codec.load_at(HistoryEntry, taken, key) for key in names))
            terms = (term_event(e.wall_s, e.term, e.leader, e.previous, e.reason) for e in history)
            self._take("terms", terms, add)
            self._term = term

    def take_book(self, book: Book | None, add: Callable[[Event], None]) -> None:
        """Pass on the new events of an alert book, which may be the one kept without etcd."""
        if book is not None:
            self._take("alerts", _of_book(book), lambda e: add(replace(e, text=meaning(e.code))))

    def _take(self, record: str, events: Iterator[Event], add: Callable[[Event], None]) -> None:
        now, known = {each.key: each for each in events}, self._known.get(record, set())
        self._known[record] = set(now)
        for key, event in now.items():
            if key not in known:
                add(event)


def _of_book(book: Book) -> Iterator[Event]:
    for alert in book.alerts:
        signal, began_s = alert.signal, alert.began_wall_s
        sent = next((e for e in alert.sent if not e.cleared and e.wall_s >= began_s), None)
        moments = (
            (Kind.ALERT, began_s, ""),
            (Kind.ALERT_SENT, sent and sent.wall_s, sent.person if sent else ""),
            (Kind.ALERT_ACKNOWLEDGED, alert.acknowledged_wall_s, alert.acknowledged_by or ""),
            (Kind.ALERT_RESOLVED, alert.cleared_wall_s, ""),
        )
        for kind, wall_s, who in moments:
            if isinstance(wall_s, float):
                key, level = f"{kind}:{signal.problem}:{wall_s:.3f}", str(signal.level)
                node, code, hurts = signal.subject, signal.code, signal.is_outage
                yield Event(
                    wall_s, kind, "", node, code, key, "", alert.id, level, who, hurts=hurts
                )


def _of_deeds(log: Deeds) -> Iterator[Event]:
    for deed in log.deeds:
        text, code = without_quotations(deed.what), deed.what.partition(" ")[0]
        key = f"deed:{deed.who}:{code}:{deed.wall_s:.3f}"
        yield Event(deed.wall_s, Kind.DEED, text, code=code, key=key, who=deed.who)


def _of_drills(drills: Drills) -> Iterator[Event]:
    """A drill's `reason` is left out, because it may quote a finding."""

    def began(wall_s: float, name: str, kind: str, target: str, who: str, term: int) -> Event:
        text, key = f"the drill {kind} began", f"drill:{name}"
        return Event(wall_s, Kind.DRILL, text, target, kind, key, id=name, who=who, term=term)

    for done in drills.recent:
        is_untouched = done.verdict is Verdict.ABORTED and done.fault_wall_s is None
        if done.verdict not in (Verdict.REFUSED, Verdict.NOT_APPLICABLE) and not is_untouched:
            term = max((done.failover_term or 0) - 1, 0)
            start = began(
                done.began_wall_s, done.id, str(done.kind), done.target, done.asked_by, term
            )
            yield start
            text, key = f"the drill {done.kind} ended: {done.verdict}", f"drill_ended:{done.id}"
            end = replace(
                start, wall_s=done.ended_wall_s, kind=Kind.DRILL_ENDED, text=text, key=key
            )
            yield replace(end, level=str(done.verdict))
    if (one := drills.running) is not None and one.fault_wall_s is not None:
        who = "" if drills.request is None else drills.request.asked_by
        yield began(one.began_wall_s, one.id, str(one.plan.kind), one.plan.target, who, one.term)
