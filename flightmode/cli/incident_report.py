"""Prints the list of incidents, and the availability by month."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from datetime import datetime, tzinfo
from typing import Any, Final

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from flightmode.cli.terminal import Hanging
from flightmode.model.duration import duration
from flightmode.model.printable import printable
from flightmode.parts.history.rules.availability import Availability
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.impact import Impact
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.story import Story

_OUTCOMES: Final = {"met": "green", "missed": "red", "unknown": "yellow"}


def incident_data(incident: Incident, impact: Impact) -> dict[str, Any]:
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


def story_data(story: Story) -> dict[str, Any]:
    """Return a story for `--json`."""
    return incident_data(story.incident, story.impact) | {
        "trigger": story.trigger,
        "outcome": story.outcome,
        "timeline": [asdict(each) for each in story.timeline],
        "phases": [asdict(each) | {"slow": each.is_slow} for each in story.phases],
        "earlier": [{"cause": cause, **asdict(check)} for cause, check in story.earlier],
    }


def list_view(found: Iterable[tuple[Incident, Impact]], zone: tzinfo) -> Iterator[RenderableType]:
    """Render two lines for each incident."""
    for incident, impact in found:
        began = f"{datetime.fromtimestamp(incident.from_s, zone):%Y-%m-%d %H:%M:%S %Z}  "
        title = (format_title(incident), "" if incident.planned else "bold")
        yield Hanging(Text.assemble((began, "dim"), title), len(began))
        lasted = format_duration(incident.to_s - incident.from_s) + " so far" * incident.ongoing
        yield Hanging(Text(f"{'':{len(began)}}{lasted}; {impact.headline}"), len(began))


def notes_view(notes: Iterable[str]) -> Iterator[RenderableType]:
    """Render what limits the knowledge."""
    for number, each in enumerate(notes):
        if not number:
            yield Text()
        yield Text(f"- {printable(each)}", style="yellow")


def month_data(month: Availability, target_percent: float) -> dict[str, Any]:
    """Return a month for `--json`."""
    figures = ("up_s", "down_s", "stopped_s", "hurt_s", "maintenance_s", "unknown_s")
    return {
        "month": month.label,
        "from_wall_s": month.from_s,
        "to_wall_s": month.to_s,
        "percent": None if month.share is None else 100 * month.share,
        **{name: getattr(month, name) for name in figures},
        "budget_s": month.budget_s(target_percent),
        "budget_used": month.down_s / month.budget_s(target_percent),
        "target": month.outcome(target_percent),
    }


def months_view(months: Sequence[Availability], target_percent: float) -> Table:
    """Render a row for each month."""
    table = Table(box=None, pad_edge=False)
    for name in ("month", "available", "down", "unknown", "budget", "used", "target"):
        table.add_column(name, justify="left" if name in ("month", "target") else "right")
    for each in months:
        outcome, budget_s = each.outcome(target_percent), each.budget_s(target_percent)
        is_open = each.to_s < each.ends_s and outcome == "met"
        table.add_row(
            each.label,
            _percent(each.share),
            duration(each.down_s) if each.down_s else "0",
            duration(each.unknown_s) if each.unknown_s else "0",
            duration(budget_s),
            f"{100 * each.down_s / budget_s:.0f} %",
            Text("met so far" if is_open else outcome, style=_OUTCOMES[outcome]),
        )
    return table


def _percent(share: float | None) -> str:
    """Round down, so that a month with downtime never shows 100 %."""
    return "unknown" if share is None else f"{int(share * 100_000 + 1e-7) / 1000:.3f} %"


def format_title(incident: Incident) -> str:
    """Return the title for a terminal."""
    return printable(incident.title) + " (planned)" * incident.planned
