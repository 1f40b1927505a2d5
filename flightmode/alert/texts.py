"""What a message says: the customers' view first, then the cause, then the one command."""

from dataclasses import dataclass
from datetime import datetime, tzinfo

from flightmode.alert.book import Alert
from flightmode.alert.due import Kind, Message
from flightmode.alert.signal import Level
from flightmode.model.duration import duration
from flightmode.model.plural import counted


@dataclass(frozen=True, slots=True)
class Text:
    """The text of one message."""

    title: str
    body: str
    loud: bool
    question: str
    """The ID that a button acknowledges.  Empty if there is nothing to acknowledge."""


def text_of(message: Message, cluster: str, zone: tzinfo) -> Text:
    """Render a message for a person's phone."""
    alert = message.alert
    if message.kind is Kind.CLEARED:
        return Text(f"{cluster}: resolved", _over(alert, zone), loud=False, question="")
    alarm = alert.signal.level is Level.ALARM
    since = clock(alert.raised_wall_s, zone)
    lines = [f"{alert.signal.cause} (since {since})"]
    if alert.count > 1:
        lines.append(f"This has happened {counted(alert.count, 'time')}.")
    lines.append(f"Run: {alert.signal.command}")
    lines.append(f"More: flightmode explain {alert.signal.code}")
    if alarm:
        lines.append(f"To acknowledge without a button: flightmode ack {alert.id}")
    title = f"{cluster}: {alert.signal.customers}"
    return Text(title, "\n".join(lines), alarm, alert.question if alarm else "")


def _over(alert: Alert, zone: tzinfo) -> str:
    until_s = alert.cleared_wall_s or alert.seen_wall_s
    took = duration(until_s - alert.raised_wall_s)
    whom = f" {alert.acknowledged_by} had acknowledged it." if alert.acknowledged_by else ""
    return f"{alert.signal.cause}\nResolved at {clock(until_s, zone)}, after {took}.{whom}"


def digest(alerts: tuple[Alert, ...], zone: tzinfo) -> str:
    """The news of a day, one line each."""
    return "\n".join(
        f"{clock(each.raised_wall_s, zone)}  {each.signal.cause} {each.signal.customers}".rstrip()
        for each in alerts
    )


def clock(wall_s: float, zone: tzinfo) -> str:
    """Format a time with its zone, because the reader may be travelling."""
    return datetime.fromtimestamp(wall_s, zone).strftime("%d %b %H:%M %Z")
