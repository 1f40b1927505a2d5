"""What customers saw in one incident, in seconds and in failed requests."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from flightmode.model.monitoring.history_record import HistoryEventKind, TrafficCount, sum_counts
from flightmode.model.text.plural import format_count
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.detect_trouble_periods import Trouble, TroubleKind
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.merge_records import MergedRecord
from flightmode.parts.history.rules.up_down_periods import NOTABLE_S, seconds_by_verdict

_REPORTED_S = 10.0
"""A proxy reports an error up to this long after it happened."""
_JUDGED_S = 30.0
"""Errors change the verdict up to this long after they began."""
_COUNTED_S = 120.0
"""A process that has clients has a count within this time."""


@dataclass(frozen=True, slots=True)
class CustomerImpact:
    """The figures of one incident.  None means not measured, never zero."""

    stopped_s: float
    hurt_s: float
    maintenance_s: float
    unknown_s: float
    failed_transactions: int | None
    failed_requests: int | None
    """Web requests at the entries."""
    held_clients: int
    longest_pause_s: float | None
    is_at_least: bool = False
    """Whether more may have failed, because a proxy or an entry was not heard all the time."""
    headline: str = ""
    """A few words for a list."""
    sentences: tuple[str, ...] = ()


def measure_impact(merged: MergedRecord, incident: Incident) -> CustomerImpact:
    """Return the figures.  Counts are None unless the records were asked for all counts."""
    from_s, to_s = incident.from_s, incident.to_s
    # Another incident may lie within a long one, so only its own troubles count.
    own = dict.fromkeys((TroubleKind.OUTAGE, TroubleKind.ERRORS, TroubleKind.MAINTENANCE), 0.0)
    for each in incident.troubles:
        if each.sort in own:
            own[each.sort] += each.to_s - each.from_s
    felt = [e for e in incident.troubles if e.sort in (*own, TroubleKind.UNKNOWN) and not e.is_blind]
    if felt:
        from_s, to_s = felt[0].from_s, max(each.to_s for each in felt)
    is_late = incident.kind in (TroubleKind.OUTAGE, TroubleKind.ERRORS)
    since_s, until_s = from_s - _JUDGED_S * is_late, to_s + _REPORTED_S
    processes = _group_counts_by_process(merged, since_s - _COUNTED_S, until_s + _COUNTED_S)
    every = (count for each in processes for count in _add_unreported_failures(each))
    counts = [each for each in every if each.to_s > since_s and each.from_s < until_s]
    if not felt:
        # What failed in an outage within a long alarm belongs to that outage.
        during = (each for each in merged.periods if each.overlap_s(from_s, to_s))
        others = [each for each in during if each.customers and each.customers.hurts_customers]
        counts = [
            each
            for each in counts
            if not any(e.overlap_s(each.from_s - _REPORTED_S, each.to_s + _JUDGED_S) for e in others)
        ]
    unrecorded = [each for each in felt if each.sort is TroubleKind.UNKNOWN]
    in_part = set(_find_incomplete_sources(processes, unrecorded, from_s, to_s))
    pauses = [e.event for e in merged.events_between(from_s, to_s) if e.event.kind == HistoryEventKind.PAUSE]
    held = {e.node: max(p.count for p in pauses if p.node == e.node) for e in pauses}
    found = CustomerImpact(
        stopped_s=own[TroubleKind.OUTAGE],
        hurt_s=own[TroubleKind.ERRORS],
        maintenance_s=own[TroubleKind.MAINTENANCE],
        unknown_s=seconds_by_verdict(merged.periods, incident.from_s, incident.to_s)[CustomerVerdict.UNKNOWN],
        failed_transactions=_count_failures(counts, "proxy", in_part),
        failed_requests=_count_failures(counts, "entry", in_part),
        is_at_least=bool(in_part),
        held_clients=sum(held.values()),
        longest_pause_s=max((each.lasted_s for each in pauses), default=None),
    )
    return replace(found, headline=_format_headline(found), sentences=tuple(_describe_impact(found)))


def _group_counts_by_process(merged: MergedRecord, from_s: float, to_s: float) -> list[list[TrafficCount]]:
    """Return the counts of each process, oldest first."""
    found: dict[tuple[str, str, str], list[TrafficCount]] = {}
    for each in (count for record in merged.records for count in record.counts):
        if each.to_s > from_s and each.from_s < to_s:
            found.setdefault((each.source, each.machine, each.process), []).append(each)
    return [sorted(each, key=lambda e: (e.failed_before, e.from_s)) for each in found.values()]


def _add_unreported_failures(counts: list[TrafficCount]) -> Iterator[TrafficCount]:
    """Add the failures that no node has heard of.  The process's own counter has them."""
    reached, heard_s = counts[0].failed_before, counts[0].from_s
    for each in counts:
        if each.failed_before > reached:
            missed = each.failed_before - reached
            gap = replace(each, from_s=heard_s, to_s=each.from_s, succeeded=0)
            yield replace(gap, failed=missed, failed_before=reached)
        reached, heard_s = max(reached, each.failed_before + each.failed), max(heard_s, each.to_s)
        yield each


def _find_incomplete_sources(
    processes: list[list[TrafficCount]], unrecorded: list[Trouble], from_s: float, to_s: float
) -> Iterator[str]:
    """Yield each source that has restarted, or was not heard on both sides of a gap."""
    heard = [(e[0], min(c.from_s for c in e), max(c.to_s for c in e)) for e in processes]
    for one, first_s, last_s in heard:
        others = (at_s for e, at_s, _ in heard if (e.source, e.machine) == (one.source, one.machine))
        has_restarted = last_s < to_s and any(at_s > max(first_s, from_s) for at_s in others)
        if has_restarted or any(first_s > e.from_s or last_s < e.to_s for e in unrecorded):
            yield one.source


def _count_failures(counts: list[TrafficCount], source: str, in_part: set[str]) -> int | None:
    own = [each for each in counts if each.source == source]
    failed = sum_counts(own)[1]
    return failed if failed or (own and source not in in_part) else None


def _format_headline(of: CustomerImpact) -> str:
    parts = (
        ("writes stopped", of.stopped_s),
        ("errors or long waits", of.hurt_s),
        ("maintenance page", of.maintenance_s),
        ("unknown", of.unknown_s if of.unknown_s >= NOTABLE_S else 0.0),
    )
    said = [f"{what} for {format_duration(each_s)}" for what, each_s in parts if each_s >= 0.05]
    # A request often fails because its transaction has, so their sum means nothing.
    failures = (of.failed_requests, "web request"), (of.failed_transactions, "transaction")
    least = "at least " * of.is_at_least
    said += [least + format_count(failed, f"failed {what}") for failed, what in failures if failed]
    return ", ".join(said) or "served"


def _describe_impact(of: CustomerImpact) -> Iterator[str]:
    if of.stopped_s:
        yield f"Nobody could save anything for {format_exact_duration(of.stopped_s)}."
    if of.hurt_s:
        yield f"Some requests failed or hung for {format_exact_duration(of.hurt_s)}."
    if of.maintenance_s:
        yield f"Customers got the maintenance page for {format_exact_duration(of.maintenance_s)}."
    if of.unknown_s >= NOTABLE_S:
        yield f"For {format_exact_duration(of.unknown_s)} it is unknown what customers got."
    elif not (of.stopped_s or of.hurt_s or of.maintenance_s):
        yield "No node saw an interruption of the service."
    if of.longest_pause_s is not None:
        waited = format_count(of.held_clients, "client")
        longest = f"at most {format_exact_duration(max(of.longest_pause_s, 0.1))}"
        yield f"The proxy held {waited} for {longest}, while it knew of no primary."
    least = "At least " * of.is_at_least
    if of.failed_transactions is None:
        yield "The proxies' counts are missing, so the number of failed transactions is unknown."
    elif of.failed_transactions:
        yield f"{least}{format_count(of.failed_transactions, 'transaction')} failed at the proxies."
    else:
        yield "No transaction failed at the proxies."
    if of.failed_requests:
        yield f"{least}{format_count(of.failed_requests, 'web request')} failed at the entries."
    elif of.failed_requests is not None:
        yield "No web request failed at the entries."


def format_exact_duration(lasted_s: float) -> str:
    """Format a duration, and add the seconds to one that is rounded to minutes or more."""
    return format_duration(lasted_s) + (f" ({lasted_s:,.0f} s)" if lasted_s >= 120 else "")
