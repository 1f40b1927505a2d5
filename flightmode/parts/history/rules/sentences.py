"""Says one event in a plain sentence, or leaves it out of the story."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from flightmode.model.cluster import is_planned
from flightmode.model.plural import counted
from flightmode.model.record import Event, Kind
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.troubles import SILENT, is_change


class Tone(StrEnum):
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
_FAILED: Final = ": failed"
_SIMPLE: Final[Mapping[str, tuple[str, Tone]]] = {
    Kind.STOP: ("The primary handed over: {text}.", Tone.BAD),
    Kind.ALERT_SENT: ("The alert reached {who}.", Tone.PLAIN),
    Kind.ALERT_ACKNOWLEDGED: ("{who} acknowledged the alert.", Tone.PLAIN),
    Kind.ALERT_RESOLVED: ("The alert {code} was resolved.", Tone.GOOD),
    Kind.DEED: ("{who} asked for: {text}.", Tone.PLAIN),
    Kind.DEPLOY: ("The {code} of release {id}: {level}.", Tone.PLAIN),
    Kind.DRILL: ("The drill {code} began{on}.", Tone.PLAIN),
    Kind.DRILL_ENDED: ("The drill {code} ended: {level}.", Tone.PLAIN),
    Kind.FINDING_GONE: ("{code} was over{on}.", Tone.GOOD),
    Kind.AGENT_SILENT: ("The agent of {node} stopped answering.", Tone.BAD),
    Kind.AGENT_BACK: ("The agent of {node} answered again.", Tone.GOOD),
    Kind.STORE_SILENT: ("etcd stopped answering {node}.", Tone.BAD),
    Kind.STORE_BACK: ("etcd answered {node} again.", Tone.GOOD),
    Kind.RECORD: ("The record lacks facts: {text}.", Tone.UNKNOWN),
}


def sentence(event: Event, *, everything: bool = False) -> tuple[str, Tone] | None:
    """Return the event in words.  None if it is a detail, unless `everything` is asked for."""
    on = f" on {event.node}" if event.node else ""
    if event.kind in _SIMPLE:
        text, tone = _SIMPLE[event.kind]
        fields = {name: getattr(event, name) for name in ("node", "code", "who", "id", "level")}
        return text.format(**fields, text=event.text, on=on).strip(), tone
    found = _decision(event) if event.kind == Kind.DECISION else _other(event, on)
    if found is None and everything:
        return f"{event.node or event.kind}: {event.code}: {event.text}", Tone.PLAIN
    return found


def _decision(event: Event) -> tuple[str, Tone] | None:
    failed = [each.removesuffix(_FAILED) for each in event.did if each.endswith(_FAILED)]
    if failed:
        return f"{event.node} tried, and failed: {failed[0]}.", Tone.BAD
    if event.code in _STEPS:
        return _STEPS[event.code].format(node=event.node), Tone.PLAIN
    return (f"{event.node}: {event.text}.", Tone.PLAIN) if event.code in _IN_OWN_WORDS else None


def _other(event: Event, on: str) -> tuple[str, Tone] | None:
    text, node = event.text.rstrip("."), event.node
    match event.kind:
        case Kind.TERM if is_change(event):
            how = "got the lead" if is_planned(text) else "took over"
            return f"{node} {how} from {event.previous} (term {event.term}): {text}.", Tone.PLAIN
        case Kind.TERM:
            return f"{node} began term {event.term}: {text}.", Tone.PLAIN
        case Kind.MODE if event.code == "sync":
            return "A standby has every commit again, so the next failover is possible.", Tone.GOOD
        case Kind.MODE:
            return "The primary ran without a standby: no failover was possible.", Tone.BAD
        case Kind.NODE if event.code == SILENT:
            return f"{node} fell silent: it was down, or cut off.", Tone.BAD
        case Kind.NODE if event.code in ("standby", "stopped"):
            state = "ran as a standby" if event.code == "standby" else "was stopped"
            return f"PostgreSQL on {node} {state}.", Tone.PLAIN
        case Kind.FINDING | Kind.ALERT:
            what = "Alert" if event.kind == Kind.ALERT else event.level.capitalize() or "Finding"
            tone = Tone.BAD if event.level == "alarm" else Tone.PLAIN
            return f"{what} {event.code}{on}: {text}.", tone
        case Kind.PAUSE:
            held = f"{counted(event.count, 'client')} for {format_duration(event.lasted_s)}"
            return f"The proxy{on} held {held}.", Tone.PLAIN
        case Kind.POSTGRES_ERROR:
            return (
                f"PostgreSQL{on} logged {counted(event.count, 'error')} {event.code}.",
                Tone.PLAIN,
            )
        case Kind.CLIENT_ERROR:
            # The nodes count these at different moments, so only `impact` can add them up.
            return f"Clients of the proxy{on} got the error {event.code}.", Tone.BAD
        case Kind.START if event.code != "recorder":
            return f"The {event.code} of {node} started.", Tone.PLAIN
        case Kind.CLOCK_STEP:
            way = "forward" if event.lasted_s > 0 else "back"
            return (
                f"The clock of {node} jumped {way} by {format_duration(abs(event.lasted_s))}.",
                Tone.BAD,
            )
    return None
