"""Alerts that one node sent while etcd did not answer, and how the others learn of them.

Without it the alarm of a total outage would never be over: the book in etcd does not have it.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from flightmode.alert.book import FLAP_S, Alert, Book, worth_keeping


def name_of(node: str) -> str:
    """Under which a node leaves it in etcd."""
    return f"alerts-{node}"


@dataclass(frozen=True, slots=True)
class OfflineBook:
    """The book of a node that sent messages alone."""

    node: str
    wall_s: float
    book: Book

    @property
    def id(self) -> str:
        """The same one is joined once."""
        return f"{self.node} {self.wall_s:.3f}"


def joined(book: Book, spoken: OfflineBook) -> Book:
    """The book with the alerts that people have already been told of."""
    if spoken.id in book.joined:
        return book
    alerts = {each.id: each for each in book.alerts}
    next_id = max(book.next_id, spoken.book.next_id)
    for theirs in spoken.book.alerts:
        if not theirs.sent:
            continue
        same = _same(tuple(alerts.values()), theirs)
        if same is not None:
            # People answer to the name that is on their phones.
            del alerts[same.id]
        name = theirs.id
        if name in alerts:
            name, next_id = f"A{next_id}", next_id + 1
        alerts[name] = replace(_both(theirs, same), id=name)
    ordered = sorted(alerts.values(), key=lambda each: each.raised_wall_s)
    known = (*(each for each in book.joined if not each.startswith(f"{spoken.node} ")), spoken.id)
    return replace(book, alerts=tuple(ordered), next_id=next_id, joined=known)


def continued(book: Book, said: Sequence[OfflineBook]) -> Book:
    """The book of the node that speaks now, with what others have just told of the same things.

    So nobody is called again for what they know, or have in hand.  What others had seen long ago is
    no reason to be silent: without etcd they can't tell that it was over in between.
    """
    mine = {each.signal.key: each.seen_wall_s for each in book.alerts if each.open}
    for each in said:
        theirs = tuple(
            alert
            for alert in each.book.alerts
            if alert.open
            and alert.signal.key in mine
            and mine[alert.signal.key] - alert.seen_wall_s < FLAP_S
        )
        if any(alert.sent for alert in theirs):
            of_now = OfflineBook(each.node, book.looked_wall_s, replace(each.book, alerts=theirs))
            book = joined(book, of_now)
    return book


def _same(alerts: Sequence[Alert], theirs: Alert) -> Alert | None:
    """The alert of the same thing, unless one of the two was over before the other began."""
    for mine in reversed(alerts):
        if mine.signal.key == theirs.signal.key and _lasted(mine, theirs) and _lasted(theirs, mine):
            return mine
    return None


def _lasted(one: Alert, other: Alert) -> bool:
    return one.cleared_wall_s is None or one.cleared_wall_s >= other.raised_wall_s


def _both(theirs: Alert, mine: Alert | None) -> Alert:
    if mine is None:
        return theirs
    newer = max(mine, theirs, key=lambda each: each.seen_wall_s)
    returns = [each.again_wall_s for each in (mine, theirs) if each.again_wall_s is not None]
    again_s = max(returns, default=None)
    answered = next((each for each in (mine, theirs) if _is_in_hand(each, again_s or 0.0)), None)
    messages = sorted({*mine.sent, *theirs.sent}, key=lambda each: each.wall_s)
    return replace(
        newer,
        raised_wall_s=min(mine.raised_wall_s, theirs.raised_wall_s),
        count=max(mine.count, theirs.count),
        again_wall_s=again_s,
        acknowledged_by=None if answered is None else answered.acknowledged_by,
        acknowledged_wall_s=None if answered is None else answered.acknowledged_wall_s,
        sent=worth_keeping(tuple(messages)),
    )


def _is_in_hand(alert: Alert, back_since_s: float) -> bool:
    """Whether somebody has taken care of it since it came back last."""
    return alert.acknowledged_wall_s is not None and alert.acknowledged_wall_s >= back_since_s
