"""Compares what clients were told with what the database holds in the end.  Pure.

Each transaction has a tag of its own, and writes it into its rows.  Nobody changes or deletes those
rows.  Besides, transactions add to balances, which all start at zero.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum


class Told(Enum):
    """What a client may believe about its transaction."""

    COMMITTED = "committed"
    ROLLED_BACK = "rolled back"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Row:
    table: str
    key: int | None
    """None if the client has not seen a key."""
    tag: str
    content: str = ""


@dataclass(frozen=True, slots=True)
class Addition:
    """A change of a balance."""

    balance: str
    amount: int
    seen: int | None = None
    """The balance right after it, if the client has read it."""


@dataclass(slots=True)
class View:
    """One transaction, as its client saw it."""

    tag: str
    told: Told = Told.UNKNOWN
    wrote: list[Row] = field(default_factory=list)
    added: list[Addition] = field(default_factory=list)
    read: list[Row] = field(default_factory=list)
    """Rows that other transactions had committed."""
    missed: list[Row] = field(default_factory=list)
    """Rows that it did not find, although it had been told of their commit."""


@dataclass(frozen=True, slots=True)
class Fault:
    kind: str
    detail: str


def check(views: Sequence[View], rows: Iterable[Row], balances: Mapping[str, int]) -> list[Fault]:
    """Return every contradiction.  A balance that is left out is zero."""
    stored: dict[str, list[Row]] = defaultdict(list)
    for row in rows:
        stored[row.tag].append(row)
    faults = [Fault("row of nobody", f"{stored[tag]}") for tag in sorted(stored.keys() - {view.tag for view in views})]
    certain: dict[str, list[Addition]] = defaultdict(list)
    possible: dict[str, list[Addition]] = defaultdict(list)
    for view in views:
        found = stored[view.tag]
        faults += _of_writes(view, found)
        faults += _of_reads(view, stored)
        for addition in view.added:
            if found or view.told is Told.COMMITTED:
                certain[addition.balance].append(addition)
            elif view.told is Told.UNKNOWN and not view.wrote:
                possible[addition.balance].append(addition)
    for name in sorted({*balances, *certain}):
        faults += _of_balance(name, balances.get(name, 0), certain[name], possible[name])
    return faults


def _of_writes(view: View, found: Sequence[Row]) -> Iterator[Fault]:
    if not found and view.told is not Told.COMMITTED:
        return
    sent, has = (Counter((row.table, row.content) for row in rows) for rows in (view.wrote, found))
    if view.told is Told.ROLLED_BACK:
        kind = "committed, but reported as rolled back"
    elif sent - has:
        kind = "other rows than were written" if found else "lost commit"
    elif has - sent:
        kind = "doubled commit" if has.keys() == sent.keys() else "other rows than were written"
    elif any(row.key is not None and row not in found for row in view.wrote):
        kind = "wrong key"
    else:
        return
    yield Fault(kind, f"{view.tag} ({view.told.value}) wrote {view.wrote}, and left {found}")


def _of_reads(view: View, stored: Mapping[str, Sequence[Row]]) -> Iterator[Fault]:
    for row in view.read:
        if row not in stored.get(row.tag, ()):
            yield Fault("wrong read", f"{view.tag} read {row}, which does not exist")
    for row in view.missed:
        yield Fault("wrong read", f"{view.tag} did not find {row}")


def _of_balance(name: str, final: int, certain: Sequence[Addition], possible: Sequence[Addition]) -> Iterator[Fault]:
    sums = {sum(each.amount for each in certain)}
    for each in possible:
        sums |= {total + each.amount for total in sums}
    if final not in sums:
        yield Fault("wrong balance", f"{name} is {final}, and must be one of {sorted(sums)}")
        return
    steps = [(each.seen - each.amount, each.seen) for each in certain if each.seen is not None]
    if possible or len(steps) < len(certain):
        return
    # Each addition starts from the result of another.  Only the first and the last have no partner.
    starts = Counter([final, *(before for before, _ in steps)])
    results = Counter([0, *(after for _, after in steps)])
    if starts != results:
        yield Fault("wrong read", f"{name} was never {sorted(starts - results)}: {steps}")
