"""Prints the list of incidents, and the availability by month."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from datetime import datetime, tzinfo
from typing import Any, Final

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from flightmode.cli.terminal import HangingText
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.history.rules.availability import Availability
from flightmode.parts.history.rules.customer_impact import CustomerImpact
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.incident_summary import IncidentSummary
from flightmode.parts.history.rules.incidents import Incident

_OUTCOMES: Final = {"met": "green", "missed": "red", "unknown": "yellow"}


def incident_to_json(incident: Incident, impact: CustomerImpact) -> dict[str, Any]:
    """Return an incident for `--json`."""
    return {
        "id": incident.id,
        "kind": incident.kind,
        "title": incident.title,
        "from_wall_s": incident.from_s,
        "to_wall_s": incident.to_s,
        "ongoing": incident.ongoing,
        "planned": incident.planned,
        "impact": asdict(impact),
    }


def story_to_json(story: IncidentSummary) -> dict[str, Any]:
    """Return a story for `--json`."""
    return incident_to_json(story.incident, story.impact) | {
        "trigger": story.trigger,
        "outcome": story.outcome,
        "timeline": [asdict(each) for each in story.timeline],
        "phases": [asdict(each) | {"slow": each.is_slow} for each in story.phases],
        "earlier": [{"cause": cause, **asdict(check)} for cause, check in story.earlier],
    }


def render_incident_list(found: Iterable[tuple[Incident, CustomerImpact]], zone: tzinfo) -> Iterator[RenderableType]:
    """Render two lines for each incident."""
    for incident, impact in found:
        began = f"{datetime.fromtimestamp(incident.from_s, zone):%Y-%m-%d %H:%M:%S %Z}  "
        title = (format_title(incident), "" if incident.planned else "bold")
        yield HangingText(Text.assemble((began, "dim"), title), len(began))
        lasted = format_duration(incident.to_s - incident.from_s) + " so far" * incident.ongoing
        yield HangingText(Text(f"{'':{len(began)}}{lasted}; {impact.headline}"), len(began))


def render_notes(notes: Iterable[str]) -> Iterator[RenderableType]:
    """Render what limits the knowledge."""
    for number, each in enumerate(notes):
        if not number:
            yield Text()
        yield Text(f"- {escape_unprintable(each)}", style="yellow")


def month_to_json(month: Availability, target_percent: float) -> dict[str, Any]:
    """Return a month for `--json`."""
    figures = ("up_s", "down_s", "stopped_s", "hurt_s", "maintenance_s", "unknown_s")
    return {
        "month": month.label,
        "from_wall_s": month.from_s,
        "to_wall_s": month.to_s,
        "percent": None if month.share is None else 100 * month.share,
        **{name: getattr(month, name) for name in figures},
        "budget_s": month.downtime_budget_s(target_percent),
        "budget_used": month.down_s / month.downtime_budget_s(target_percent),
        "target": month.compare_with_target(target_percent),
    }


def render_uptime_table(months: Sequence[Availability], target_percent: float) -> Table:
    """Render a row for each month."""
    table = Table(box=None, pad_edge=False)
    for name in ("month", "available", "down", "unknown", "budget", "used", "target"):
        table.add_column(name, justify="left" if name in ("month", "target") else "right")
    for each in months:
        outcome, budget_s = (each.compare_with_target(target_percent), each.downtime_budget_s(target_percent))
        is_open = each.to_s < each.ends_s and outcome == "met"
        table.add_row(
            each.label,
            _format_percent(each.share),
            humanize_duration(each.down_s) if each.down_s else "0",
            humanize_duration(each.unknown_s) if each.unknown_s else "0",
            humanize_duration(budget_s),
            f"{100 * each.down_s / budget_s:.0f} %",
            Text("met so far" if is_open else outcome, style=_OUTCOMES[outcome]),
        )
    return table


def _format_percent(share: float | None) -> str:
    """Round down, so that a month with downtime never shows 100 %."""
    return "unknown" if share is None else f"{int(share * 100_000 + 1e-7) / 1000:.3f} %"


def format_title(incident: Incident) -> str:
    """Return the title for a terminal."""
    return escape_unprintable(incident.title) + " (planned)" * incident.planned
