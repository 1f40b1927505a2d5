"""What a node's API tells the steward for the record, and which texts the record may hold."""

import re
from dataclasses import dataclass
from typing import Final

from flightmode.errors import find_error_class
from flightmode.model.cluster.cluster_state import LeaderChange
from flightmode.model.monitoring.history_record import ClusterSample, HistoryEvent, HistoryEventKind
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.model.traffic.traffic_totals import TrafficTotals

NEWS_PATH: Final = "/record/news"
VERDICTS_S: Final = 120.0
"""How far back the verdicts of a `RecordNews` reach."""
STALE_S: Final = 300.0
"""A record without a sample for this long is not being written.  An upgrade takes less."""
NO_SAMPLES: Final = "its steward has taken no sample for five minutes"
OWN_KEY: Final = "#"
"""Begins a key that only keeps one record from having an event twice.  No answer shows it."""

_QUOTATION: Final = re.compile(r"(FM\d{3}):.*|[\"«“„‘「].*|(?<!\w)'.*", re.DOTALL)  # noqa: RUF001


@dataclass(frozen=True, slots=True)
class RecordNewsRequest:
    """A steward's request for news."""

    process: str = ""
    after: int = 0
    """With `process`: those of the last `RecordNews` that it has."""
    unrecorded: tuple[tuple[str, str], ...] = ()
    """The nodes that do not record, each with the reason."""


@dataclass(frozen=True, slots=True)
class ReportedTotals:
    """The last counts of a proxy or an entry."""

    source: str
    machine: str
    ago_s: float
    totals: TrafficTotals


@dataclass(frozen=True, slots=True)
class RecordNews:
    """What a node sees now, and what it has seen since the last request."""

    process: str
    after: int
    sample: ClusterSample
    """It has only the verdict, the term and the lag."""
    verdicts: tuple[tuple[float, CustomerVerdict], ...] = ()
    """How long ago each one began, oldest first."""
    events: tuple[HistoryEvent, ...] = ()
    """Only for the node's own steward."""
    totals: tuple[ReportedTotals, ...] = ()
    agent_silent_s: float = 0.0
    """How long the agent has not observed anything, if that is too long."""


def cut_before_quotation(text: str) -> str:
    """Cut a sentence of Flightmode's own where it begins to quote an error, or anything else.

    Whatever PostgreSQL has said reaches such a sentence behind an error's code.
    """
    return _QUOTATION.sub(lambda found: found[1] or "…", text, count=1)


def describe_error_code(code: str) -> str:
    """Return the fixed description of a code.  A finding's own text may have values."""
    found = kind.__doc__ if (kind := find_error_class(code)) else None
    return " ".join((found or code).partition("\n\n")[0].split())


def term_start_event(change: LeaderChange) -> HistoryEvent:
    """Return the start of a term, whose time is by its leader's clock."""
    cause = change.term_cause
    return HistoryEvent(
        change.wall_s,
        HistoryEventKind.TERM,
        cut_before_quotation(change.reason),
        node=change.leader,
        code=str(cause.kind),
        key=f"term:{change.term}:{change.leader}:{change.wall_s:.0f}",
        clock=change.leader,
        term=change.term,
        previous=change.previous or "",
        lasted_s=cause.silent_s or 0.0,
    )
