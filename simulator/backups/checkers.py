"""One checker for each of the rules B1 to B8.  They judge only the facts of a run."""

from collections.abc import Iterator, Sequence
from typing import Final

from simulator.backups.facts import Audited, Awaited, Expired, Fact, FirstWrite, Promoted, Raised, Restore, Settled
from simulator.checkers.checker import Violation

_FRESH_S: Final = 90.0
Found = Iterator[tuple[Fact, str]]


def _difference(restore: Restore) -> str:
    wanted, got = restore.wanted, restore.commits or 0
    lacks = (wanted.acknowledged & ~got).bit_count()
    extra = (got & ~wanted.acknowledged & ~wanted.unknown).bit_count()
    return f"{restore.what} lacks {lacks} commits, and has {extra} too many"


def _inexact(facts: Sequence[Fact]) -> Iterator[Restore]:
    restores = (each for each in facts if isinstance(each, Restore))
    return (each for each in restores if each.commits is not None and not each.is_exact)


def restore_is_exact(facts: Sequence[Fact]) -> Found:
    """B1: a restore has exactly the commits of its moment, or it fails."""
    for each in _inexact(facts):
        if each.era == each.wanted.era and not each.strangers:
            yield each, _difference(each)
    for fact in facts:
        if isinstance(fact, Restore) and fact.half_dropped:
            yield fact, f"{fact.what} has replayed a part of a later DROP DATABASE"


def restore_follows_live_history(facts: Sequence[Fact]) -> Found:
    """B2: a restore follows the history that was live at its moment."""
    for each in _inexact(facts):
        if each.era != each.wanted.era:
            yield each, f"{_difference(each)}: it followed era {each.era}, not {each.wanted.era}"


def timeline_is_used_once(facts: Sequence[Fact]) -> Found:
    """B3: no timeline begins twice, and no restore replays another server's file."""
    used = set[tuple[str, int]]()
    for fact in facts:
        if isinstance(fact, Promoted):
            if (fact.stanza, fact.timeline) in used:
                yield fact, f"timeline {fact.timeline} of {fact.stanza} has begun twice"
            used.add((fact.stanza, fact.timeline))
    for each in _inexact(facts):
        if each.era == each.wanted.era and each.strangers:
            yield each, f"{each.what} has replayed another server's file"


def one_cluster_writes(facts: Sequence[Fact]) -> Found:
    """B4: only one cluster writes to a stanza."""
    writers: dict[str, int] = {}
    for fact in facts:
        if isinstance(fact, FirstWrite):
            first = writers.setdefault(fact.stanza, fact.cluster)
            if first != fact.cluster:
                yield fact, f"the clusters {first} and {fact.cluster} write to {fact.stanza}"


def successor_is_proven(facts: Sequence[Fact]) -> Found:
    """B5: enough proven backups stay, for long enough.  So does the last rehearsed one."""
    for fact in facts:
        if isinstance(fact, Expired) and fact.proven_left < fact.keep_full:
            left = f"{fact.proven_left} proven backups instead of {fact.keep_full}"
            yield fact, f"the expiry of {fact.labels} leaves {left}"
        if isinstance(fact, Expired) and fact.span_s < fact.period_s:
            left = f"{fact.span_s:.0f} s of backups instead of {fact.period_s:.0f}"
            yield fact, f"the expiry of {fact.labels} leaves {left}"
        if isinstance(fact, Expired) and fact.rehearsed in fact.labels:
            yield fact, f"{fact.rehearsed} has expired, though no newer one passed a rehearsal"


def offer_is_true(facts: Sequence[Fact]) -> Found:
    """B6: an offered moment can be restored.  A healthy cluster offers the present."""
    for fact in facts:
        if isinstance(fact, Restore) and fact.offered and fact.commits is None and not fact.excused:
            yield fact, f"{fact.what} was offered, and fails: {fact.error}"
        if isinstance(fact, Settled) and (fact.age_s is None or fact.age_s > _FRESH_S):
            yield fact, f"a healthy cluster offers no recent moment (age: {fact.age_s})"


def damage_is_an_alarm(facts: Sequence[Fact]) -> Found:
    """B7: damage is reported, and no restore uses a backup with a damaged page."""
    for fact in facts:
        if isinstance(fact, Audited):
            for kind in (each for each in fact.damage if each not in fact.alarms):
                yield fact, f"there is no alarm about the damaged {kind}"
        if isinstance(fact, Restore) and fact.damaged:
            yield fact, f"{fact.what} has a damaged page"


def wal_leaves_the_primary(facts: Sequence[Fact]) -> Found:
    """B8: a running primary's WAL is stored, with or without etcd."""
    for fact in facts:
        if isinstance(fact, Awaited) and not fact.stored:
            etcd = "works" if fact.etcd_works else "is away or read-only"
            yield fact, f"{fact.name} is not stored after a minute; etcd {etcd}"


def no_exceptions(facts: Sequence[Fact]) -> Found:
    """The shipped code raises only its own errors."""
    return ((fact, fact.what) for fact in facts if isinstance(fact, Raised))


CHECKERS: Final = {
    "B1": restore_is_exact,
    "B2": restore_follows_live_history,
    "B3": timeline_is_used_once,
    "B4": one_cluster_writes,
    "B5": successor_is_proven,
    "B6": offer_is_true,
    "B7": damage_is_an_alarm,
    "B8": wal_leaves_the_primary,
    "exception": no_exceptions,
}


def check(facts: Sequence[Fact]) -> list[Violation]:
    """Return all violations, the earliest first."""
    found = (Violation(fact.at_s, rule, what) for rule, checker in CHECKERS.items() for fact, what in checker(facts))
    return sorted(found, key=lambda each: each.at_s)
