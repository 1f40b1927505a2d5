"""`flightmode incident` and `uptime`: what happened, and how available the service was."""

import asyncio
import time
from dataclasses import dataclass, replace
from datetime import datetime, tzinfo
from pathlib import Path
from typing import Annotated, Final

import typer

from flightmode.backups.rules.time_parsing import format_full_time, parse_last_occurrence
from flightmode.cli import incident_report
from flightmode.cli.incident_story import fit_story_to_screen, render_story
from flightmode.cli.options import AsJson, ConfigPath, NodeName, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.config.derived.derived_values import policy_of
from flightmode.errors import FlightmodeError, NoIncident, RequestWrong
from flightmode.model.monitoring.history_record import UptimePage
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.backups.parse_time import local_zone
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.parts.history.operations.incident import ClusterHistory, fetch_uptimes, save_postmortem
from flightmode.parts.history.rules.availability import availability_by_month, start_of_last_months_s
from flightmode.parts.history.rules.customer_impact import measure_impact
from flightmode.parts.history.rules.incident_summary import IncidentSummary, summarize_incident
from flightmode.parts.history.rules.incidents import Incident, find_incidents, find_latest, find_nearest
from flightmode.parts.history.rules.merge_records import MergedRecord
from flightmode.parts.history.rules.postmortem import postmortem_file_name, render_postmortem
from flightmode.parts.history.rules.timeline import (
    describe_absorbed_overloads,
    describe_missing_records,
    describe_unknown_time,
)
from flightmode.shell_template import sh

_NEAR_S: Final = 3600.0
_SCREEN_LINES: Final = 24, 40
"""The least and the most that a story may fill.  A pipe gets the most."""
_YEAR_H: Final = 365.25 * 24

File = Annotated[
    Path | None,
    typer.Argument(help="The file for --report or --bundle. By default its name has a date.", metavar="[FILE]"),
]
List = Annotated[bool, typer.Option("--list", help="List the incidents of the last 30 days.")]
Last = Annotated[bool, typer.Option("--last", help="Show the newest incident. The default.")]
At = Annotated[
    str | None, typer.Option("--at", metavar="TIME", help='Show the incident within an hour of this time, like "3 am".')
]
Full = Annotated[bool, typer.Option("--full", help="Show the full timeline, beyond one screen.")]
All = Annotated[bool, typer.Option("--all", help="Show the full timeline, with every decision and finding.")]
Report = Annotated[bool, typer.Option("--report", help="Draft a post-mortem in Markdown.")]
Bundle = Annotated[
    bool, typer.Option("--bundle", help="Create a support bundle of all machines' logs, with secrets redacted.")
]
Overwrite = Annotated[bool, typer.Option("--overwrite", help="Let --report replace a file with other content.")]
Months = Annotated[int, typer.Option("--months", metavar="N", help="How many months to show.", min=1, max=13)]


@dataclass(frozen=True, slots=True)
class _FoundIncident:
    """The story that was asked for, if there is one, and what limits the knowledge."""

    merged: MergedRecord
    story: IncidentSummary | None
    notes: tuple[str, ...]
    others: tuple[Incident, ...] = ()
    """The other incidents that are not over."""


def incident(
    file: File = None,
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    tls: TlsDirectory = None,
    list_: List = False,
    last: Last = False,
    at: At = None,
    full: Full = False,
    all_: All = False,
    report_: Report = False,
    bundle: Bundle = False,
    overwrite: Overwrite = False,
    json: AsJson = False,
) -> None:
    """Show an incident's timeline, from the records of all reachable nodes.

    Times are in your time zone, and corrected for clock skew between nodes. A time that no node recorded is shown
    as unknown. --node reads only one node's record.

    Exit status: 0 the records were read; 1 there is no incident to write about; 69 no node answers. With --bundle:
    0 it was written, even if incomplete; 70 a secret could not be redacted.
    """
    if bundle and (list_ or report_ or overwrite):
        text = "--bundle packs one incident with its report, and replaces no file"
        raise RequestWrong(text, hint="flightmode incident --last --bundle")
    if list_ + last + (at is not None) > 1:
        raise RequestWrong("choose one of --list, --last and --at", hint="flightmode incident")
    if (list_ and report_) or ((file is not None or overwrite) and not (report_ or bundle)):
        text = "a file and --overwrite need --report, which drafts one incident and not the list"
        raise RequestWrong(text, hint="flightmode incident --last --report")
    cluster_dir, zone = load_cluster_dir(config), local_zone()
    at_s = None if at is None else parse_last_occurrence(at, time.time(), zone)
    cluster = _build_api_client(cluster_dir, tls, node)
    if bundle:
        asyncio.run(
            _write_incident_bundle(cluster_dir, cluster_dir.find_operator_cert(tls, node), cluster, file, at_s, json)
        )
        return
    if list_:
        _print_incident_list(asyncio.run(_fetch_history(cluster)), zone, json)
        return
    found = asyncio.run(_find_incident(cluster_dir, cluster, at_s, zone, all_))
    nothing = "no incident is recorded " + (
        "in the last 30 days" if at_s is None else f"within an hour of {format_full_time(at_s, zone)}"
    )
    saved = None
    if report_:
        if found.story is None:
            raise NoIncident("\n".join((nothing, *found.notes)))
        draft = render_postmortem(found.story, cluster_dir.config.cluster.name, zone)
        path = file or Path(postmortem_file_name(found.story, zone))
        saved, kept = save_postmortem(draft, path, is_named=file is not None, overwrite=overwrite)
        if kept is not None:
            err.print(f"{kept} has other content, and was kept", style="yellow")
    _print_incident(found, nothing, saved, zone, json=json, is_full=full or all_)


def uptime(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    tls: TlsDirectory = None,
    months: Months = 12,
    json: AsJson = False,
) -> None:
    """Compare each month's availability with the target in flightmode.toml.

    Downtime is any period in which writes were stopped, requests failed or hung, or the maintenance page was on.
    Unknown periods are shown separately and never count as uptime.

    Exit status: 0 the records were read, whatever they show; 69 no node answers.
    """
    cluster_dir, zone, now_s = load_cluster_dir(config), local_zone(), time.time()
    target, from_s = cluster_dir.config.uptime.target_percent, start_of_last_months_s(now_s, zone, months)

    async def fetch() -> tuple[list[UptimePage], dict[str, str]]:
        async with _build_api_client(cluster_dir, tls, node) as cluster:
            return await fetch_uptimes(cluster, 0.0, now_s + 86400)

    pages, absent = asyncio.run(fetch())
    found = availability_by_month(pages, zone, from_s, now_s)
    if json:
        listed = [incident_report.month_to_json(each, target) for each in found]
        print_json({"target_percent": target, "months": listed, "absent": absent})
        return
    hours = _YEAR_H * (100 - target) / 100
    allowed = f"{hours:.1f} hours" if hours >= 1 else humanize_duration(hours * 3600)
    out.print(f"Target: {target:g} %, which allows {allowed} of downtime a year.\n")
    notes = list(describe_missing_records(absent))
    if not found:
        out.print("The availability is unknown: the nodes have recorded nothing yet.")
    else:
        out.print(incident_report.render_uptime_table(found, target))
        if found[0].from_s > from_s:
            notes.append(f"The record begins on {format_full_time(found[0].from_s, zone)}.")
        if any(each.unknown_s for each in found):
            notes.append("Unknown time counts as neither up nor down. It may have been an outage.")
    for each in incident_report.render_notes(notes):
        out.print(each)


def _build_api_client(cluster_dir: ClusterDir, tls: Path | None, node: str | None) -> ClusterClient:
    return operator_client(
        cluster_dir, cluster_dir.find_operator_cert(tls, node), None if node is None else cluster_dir.require_node(node)
    )


async def _fetch_history(cluster: ClusterClient) -> ClusterHistory:
    async with cluster:
        return await ClusterHistory.fetch(cluster)


async def _find_incident(
    cluster_dir: ClusterDir, cluster: ClusterClient, at_s: float | None, zone: tzinfo, everything: bool
) -> _FoundIncident:
    async with cluster:
        history = await ClusterHistory.fetch(cluster)
        merged, every = history.merged, find_incidents(history.merged)
        chosen = find_latest(every) if at_s is None else find_nearest(every, at_s, _NEAR_S)
        if chosen is None:
            around = None if at_s is None else (at_s - _NEAR_S, at_s + _NEAR_S)
            return _FoundIncident(
                merged,
                None,
                (
                    *describe_absorbed_overloads(merged, zone, around),
                    *describe_unknown_time(merged, zone, around),
                    *history.clock_skew_notes,
                ),
            )
        merged = await history.fetch_with_all_counts(cluster, chosen)
    answer_s = cluster_dir.config.alerts.escalate_after_s
    whole = summarize_incident(merged, chosen, policy_of(cluster_dir.config), answer_s, everything=everything)
    notes = (*whole.gaps, *history.clock_skew_notes)
    others = tuple(each for each in every if each.ongoing and each is not chosen)
    return _FoundIncident(merged, replace(whole, gaps=notes), notes, others)


async def _write_incident_bundle(
    cluster_dir: ClusterDir,
    tls: tuple[Path, str],
    cluster: ClusterClient,
    file: Path | None,
    at_s: float | None,
    json: bool,
) -> None:
    # Imported here, because SSH takes long to import.
    from flightmode.cli.incident_bundle import write_incident_bundle

    zone = local_zone()
    try:
        found = await _find_incident(cluster_dir, cluster, at_s, zone, everything=True)
        whole, notes = found.story, ("No incident is recorded.", *found.notes)
    except FlightmodeError as failure:
        whole, notes = None, (failure.message,)
    await write_incident_bundle(cluster_dir, tls, file, (whole, notes), at_s, zone, in_json=json)


def _print_incident_list(history: ClusterHistory, zone: tzinfo, json: bool) -> None:
    merged = history.merged
    found = [(each, measure_impact(merged, each)) for each in find_incidents(merged)]
    notes = (
        *describe_absorbed_overloads(merged, zone),
        *describe_unknown_time(merged, zone),
        *history.clock_skew_notes,
    )
    if json:
        listed = [incident_report.incident_to_json(*each) for each in found]
        print_json({"incidents": listed, "absent": dict(merged.absent), "notes": notes})
        return
    for each in (*incident_report.render_incident_list(found, zone), *incident_report.render_notes(notes)):
        out.print(each)
    if not found:
        out.print("No incident is recorded in the last 30 days.")
        return
    at = datetime.fromtimestamp(found[-1][0].from_s, zone).isoformat(" ", "seconds")
    out.print(f"\nTo read one: {sh(t'flightmode incident --at {at}')}")


def _print_incident(
    found: _FoundIncident, nothing: str, saved: Path | None, zone: tzinfo, *, json: bool, is_full: bool
) -> None:
    if json:
        shown = None if found.story is None else incident_report.story_to_json(found.story)
        more = {"absent": dict(found.merged.absent), "notes": found.notes}
        print_json({"incident": shown, **more, "report": None if saved is None else str(saved)})
        return
    if found.story is None:
        for each in (f"N{nothing[1:]}.", *incident_report.render_notes(found.notes)):
            out.print(each)
        return
    ending = "next: flightmode status" if found.story.incident.ongoing else ""
    if saved is not None:
        ending = f"The draft of the post-mortem is in {saved}"
    least, most = _SCREEN_LINES
    # The shell's next prompt takes one line.
    height = min(max(out.height, least), most) - 1 if out.is_terminal else most
    if is_full:
        lines = render_story(found.story, found.others, zone, ending)
    else:
        lines = fit_story_to_screen(found.story, found.others, zone, ending, out, height)
    for line in lines:
        out.print(line)
