"""Says one event in a plain sentence, or leaves it out of the story."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.model.text.plural import format_count
from flightmode.parts.history.rules.detect_trouble_periods import SILENT, is_leader_change
from flightmode.parts.history.rules.durations import format_duration


class TimelineTone(StrEnum):
    """How a line of the timeline looks."""

    BAD = "bad"
    GOOD = "good"
    PLAIN = "plain"
    UNKNOWN = "unknown"


_STEPS: Final[Mapping[str, str]] = {
    "following: detach": "{node} stopped receiving from the old primary, so that it can't commit.",
    "following: step down": "{node} stopped its PostgreSQL, because another node leads.",
    "leading: superseded": "{node} stopped its PostgreSQL, because another node leads.",
    "leading: promote": "{node} began to promote its PostgreSQL.",
    "leading: admit": "{node} opened to clients as the primary.",
    "leading: start": "{node} started PostgreSQL as the primary.",
    "switchover: stop": "{node} stopped PostgreSQL for the switchover.",
    "rejoin: rewind": "{node} began to rewind its data, to follow the new primary.",
    "rejoin: clone": "{node} began to copy the primary's data.",
    "rejoin: refill": "{node} began to fetch missing WAL from the backups.",
    "rejoin: start": "{node} started PostgreSQL as a standby.",
}
"""The decisions that belong to the story, by rule."""
_IN_OWN_WORDS: Final = (
    *("leading: hand over", "leading: hung", "leading: give up", "leading: give way"),
    *("leading: no data", "leading: no room", "leading: no fence", "leading: start failed"),
    *("leading: too slow", "leading: pause", "leading: resume", "leading: withdraw"),
    *("following: diverged", "following: slot lost", "following: outgrown", "rejoin: failed"),
    *("switchover: refused", "switchover: failed", "switchover: undo", "switchover: take back"),
    *("request: restart", "request: reinit"),
)
"""The decisions whose own reason says it best."""
RULES: Final = (*_STEPS, *_IN_OWN_WORDS)
_SIMPLE: Final[Mapping[str, tuple[str, TimelineTone]]] = {
    HistoryEventKind.STOP: ("The primary handed over: {text}.", TimelineTone.BAD),
    HistoryEventKind.ALERT_SENT: ("The alert reached {who}.", TimelineTone.PLAIN),
    HistoryEventKind.ALERT_ACKNOWLEDGED: ("{who} acknowledged the alert.", TimelineTone.PLAIN),
    HistoryEventKind.ALERT_RESOLVED: ("The alert {code} was resolved.", TimelineTone.GOOD),
    HistoryEventKind.AUDIT_ENTRY: ("{who} asked for: {text}.", TimelineTone.PLAIN),
    HistoryEventKind.DEPLOY: ("The {code} of release {id}: {level}.", TimelineTone.PLAIN),
    HistoryEventKind.DRILL: ("The drill {code} began{on}.", TimelineTone.PLAIN),
    HistoryEventKind.DRILL_ENDED: ("The drill {code} ended: {level}.", TimelineTone.PLAIN),
    HistoryEventKind.FINDING_GONE: ("{code} was over{on}.", TimelineTone.GOOD),
    HistoryEventKind.AGENT_SILENT: ("The agent of {node} stopped answering.", TimelineTone.BAD),
    HistoryEventKind.AGENT_BACK: ("The agent of {node} answered again.", TimelineTone.GOOD),
    HistoryEventKind.STORE_SILENT: ("etcd stopped answering {node}.", TimelineTone.BAD),
    HistoryEventKind.STORE_BACK: ("etcd answered {node} again.", TimelineTone.GOOD),
    HistoryEventKind.RECORD: ("The record lacks facts: {text}.", TimelineTone.UNKNOWN),
}


def describe_event(event: HistoryEvent, *, everything: bool = False) -> tuple[str, TimelineTone] | None:
    """Return the event in words.  None if it is a detail, unless `everything` is asked for."""
    on = f" on {event.node}" if event.node else ""
    if event.kind in _SIMPLE:
        text, tone = _SIMPLE[event.kind]
        fields = {name: getattr(event, name) for name in ("node", "code", "who", "id", "level")}
        return text.format(**fields, text=event.text, on=on).strip(), tone
    found = _describe_decision(event) if event.kind == HistoryEventKind.DECISION else _describe_other_event(event, on)
    if found is None and everything:
        return f"{event.node or event.kind}: {event.code}: {event.text}", TimelineTone.PLAIN
    return found


def _describe_decision(event: HistoryEvent) -> tuple[str, TimelineTone] | None:
    if failed := event.failed_action:
        return f"{event.node} tried, and failed: {failed}.", TimelineTone.BAD
    if event.code in _STEPS:
        return _STEPS[event.code].format(node=event.node), TimelineTone.PLAIN
    return (f"{event.node}: {event.text}.", TimelineTone.PLAIN) if event.code in _IN_OWN_WORDS else None


def _describe_other_event(event: HistoryEvent, on: str) -> tuple[str, TimelineTone] | None:
    text, node = event.text.rstrip("."), event.node
    match event.kind:
        case HistoryEventKind.TERM if is_leader_change(event):
            how = "got the lead" if event.term_cause.is_planned else "took over"
            return (f"{node} {how} from {event.previous} (term {event.term}): {text}.", TimelineTone.PLAIN)
        case HistoryEventKind.TERM:
            return f"{node} began term {event.term}: {text}.", TimelineTone.PLAIN
        case HistoryEventKind.MODE if event.code == "sync":
            return ("A standby has every commit again, so the next failover is possible.", TimelineTone.GOOD)
        case HistoryEventKind.MODE:
            return "The primary ran without a standby: no failover was possible.", TimelineTone.BAD
        case HistoryEventKind.NODE if event.code == SILENT:
            return f"{node} fell silent: it was down, or cut off.", TimelineTone.BAD
        case HistoryEventKind.NODE if event.code in ("standby", "stopped"):
            state = "ran as a standby" if event.code == "standby" else "was stopped"
            return f"PostgreSQL on {node} {state}.", TimelineTone.PLAIN
        case HistoryEventKind.FINDING | HistoryEventKind.ALERT:
            what = "Alert" if event.kind == HistoryEventKind.ALERT else event.level.capitalize() or "Finding"
            tone = TimelineTone.BAD if event.level == "alarm" else TimelineTone.PLAIN
            return f"{what} {event.code}{on}: {text}.", tone
        case HistoryEventKind.PAUSE:
            held = f"{format_count(event.count, 'client')} for {format_duration(event.lasted_s)}"
            return f"The proxy{on} held {held}.", TimelineTone.PLAIN
        case HistoryEventKind.POSTGRES_ERROR:
            return (f"PostgreSQL{on} logged {format_count(event.count, 'error')} {event.code}.", TimelineTone.PLAIN)
        case HistoryEventKind.CLIENT_ERROR:
            # The nodes count these at different moments, so only `impact` can add them up.
            return f"Clients of the proxy{on} got the error {event.code}.", TimelineTone.BAD
        case HistoryEventKind.START if event.code != "recorder":
            return f"The {event.code} of {node} started.", TimelineTone.PLAIN
        case HistoryEventKind.CLOCK_STEP:
            way = "forward" if event.lasted_s > 0 else "back"
            return (f"The clock of {node} jumped {way} by {format_duration(abs(event.lasted_s))}.", TimelineTone.BAD)
    return None
