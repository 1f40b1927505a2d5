"""`flightmode incident` and `uptime`: what happened, and how available the service was."""

import asyncio
import time
from dataclasses import dataclass, replace
from datetime import datetime, tzinfo
from pathlib import Path
from typing import Annotated, Final

import typer

from flightmode.backup.times import last_moment, told
from flightmode.cli import incident_report as views
from flightmode.cli.incident_story import fit_story, render_story
from flightmode.cli.options import AsJson, ConfigPath, NodeName, TlsDirectory
from flightmode.cli.show import as_json, err, out
from flightmode.config.derive import policy_of
from flightmode.errors import FlightmodeError, NoIncident, RequestWrong, typed
from flightmode.model.duration import duration
from flightmode.model.record import Uptime
from flightmode.operations.backups.parse_time import my_zone
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, place
from flightmode.parts.history.operations.incident import History, save, uptimes_of
from flightmode.parts.history.rules.availability import by_month, months_back_s
from flightmode.parts.history.rules.impact import impact
from flightmode.parts.history.rules.incidents import Incident, find_latest, incidents, nearest
from flightmode.parts.history.rules.merge import Merged
from flightmode.parts.history.rules.report import file_name, report
from flightmode.parts.history.rules.story import Story, story
from flightmode.parts.history.rules.timeline import absences, coverage

_NEAR_S: Final = 3600.0
_SCREEN_LINES: Final = 24, 40
"""The least and the most that a story may fill.  A pipe gets the most."""
_YEAR_H: Final = 365.25 * 24

File = Annotated[
    Path | None,
    typer.Argument(
        help="The file for --report or --bundle. By default its name has a date.", metavar="[FILE]"
    ),
]
List = Annotated[bool, typer.Option("--list", help="List the incidents of the last 30 days.")]
Last = Annotated[bool, typer.Option("--last", help="Show the newest incident. The default.")]
At = Annotated[
    str | None,
    typer.Option(
        "--at", metavar="TIME", help='Show the incident within an hour of this time, like "3 am".'
    ),
]
Full = Annotated[
    bool, typer.Option("--full", help="Show the whole story, not only what fits the screen.")
]
All = Annotated[
    bool, typer.Option("--all", help="Show the whole story, with each decision and each finding.")
]
Report = Annotated[bool, typer.Option("--report", help="Draft a post-mortem in Markdown.")]
Bundle = Annotated[
    bool, typer.Option("--bundle", help="Pack all machines' logs without secrets, for an expert.")
]
Overwrite = Annotated[
    bool, typer.Option("--overwrite", help="Let --report replace a file with other content.")
]
Months = Annotated[
    int, typer.Option("--months", metavar="N", help="How many months to show.", min=1, max=13)
]


@dataclass(frozen=True, slots=True)
class _Found:
    """The story that was asked for, if there is one, and what limits the knowledge."""

    merged: Merged
    story: Story | None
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
    """Tell what happened in an incident, from the records of all nodes that answer.

    Times are in your time zone, and corrected for the differences of the nodes' clocks. A time
    that no node has recorded is called unknown. --node reads only one node's record.

    Exit status: 0 the records were read; 1 there is no incident to write about; 69 no node answers.
    With --bundle: 0 it was written, also if parts are missing; 70 a secret could not be removed.
    """
    if bundle and (list_ or report_ or overwrite):
        text = "--bundle packs one incident with its report, and replaces no file"
        raise RequestWrong(text, hint="flightmode incident --last --bundle")
    if list_ + last + (at is not None) > 1:
        raise RequestWrong("choose one of --list, --last and --at", hint="flightmode incident")
    if (list_ and report_) or ((file is not None or overwrite) and not (report_ or bundle)):
        text = "a file and --overwrite need --report, which drafts one incident and not the list"
        raise RequestWrong(text, hint="flightmode incident --last --report")
    here, zone = place(config), my_zone()
    at_s = None if at is None else last_moment(at, time.time(), zone)
    cluster = _client(here, tls, node)
    if bundle:
        asyncio.run(_bundle(here, here.tls(tls, node), cluster, file, at_s, json))
        return
    if list_:
        _list(asyncio.run(_history(cluster)), zone, json)
        return
    found = asyncio.run(_find(here, cluster, at_s, zone, all_))
    nothing = "no incident is recorded " + (
        "in the last 30 days" if at_s is None else f"within an hour of {told(at_s, zone)}"
    )
    saved = None
    if report_:
        if found.story is None:
            raise NoIncident("\n".join((nothing, *found.notes)))
        draft = report(found.story, here.config.cluster.name, zone)
        path = file or Path(file_name(found.story, zone))
        saved, kept = save(draft, path, is_named=file is not None, overwrite=overwrite)
        if kept is not None:
            err.print(f"{kept} has other content, and was kept", style="yellow")
    _show(found, nothing, saved, zone, json=json, is_full=full or all_)


def uptime(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    tls: TlsDirectory = None,
    months: Months = 12,
    json: AsJson = False,
) -> None:
    """Show the availability of each month, beside the target in flightmode.toml.

    Down is the time in which writes were stopped, requests failed or hung, or the maintenance page
    was on. Unknown time is shown apart, and never counts as up.

    Exit status: 0 the records were read, whatever they show; 69 no node answers.
    """
    here, zone, now_s = place(config), my_zone(), time.time()
    target, from_s = here.config.uptime.target_percent, months_back_s(now_s, zone, months)

    async def fetch() -> tuple[list[Uptime], dict[str, str]]:
        async with _client(here, tls, node) as cluster:
            return await uptimes_of(cluster, 0.0, now_s + 86400)

    pages, absent = asyncio.run(fetch())
    found = by_month(pages, zone, from_s, now_s)
    if json:
        listed = [views.month_data(each, target) for each in found]
        as_json({"target_percent": target, "months": listed, "absent": absent})
        return
    hours = _YEAR_H * (100 - target) / 100
    allowed = f"{hours:.1f} hours" if hours >= 1 else duration(hours * 3600)
    out.print(f"Target: {target:g} %, which allows {allowed} of downtime a year.\n")
    notes = list(absences(absent))
    if not found:
        out.print("The availability is unknown: the nodes have recorded nothing yet.")
    else:
        out.print(views.months_view(found, target))
        if found[0].from_s > from_s:
            notes.append(f"The record begins on {told(found[0].from_s, zone)}.")
        if any(each.unknown_s for each in found):
            notes.append("Unknown time counts as neither up nor down. It may have been an outage.")
    for each in views.notes_view(notes):
        out.print(each)


def _client(here: ClusterDir, tls: Path | None, node: str | None) -> Cluster:
    return by_operator(here, here.tls(tls, node), None if node is None else here.known(node))


async def _history(cluster: Cluster) -> History:
    async with cluster:
        return await History.of(cluster)


async def _find(
    here: ClusterDir, cluster: Cluster, at_s: float | None, zone: tzinfo, everything: bool
) -> _Found:
    async with cluster:
        history = await History.of(cluster)
        merged, every = history.merged, incidents(history.merged)
        chosen = find_latest(every) if at_s is None else nearest(every, at_s, _NEAR_S)
        if chosen is None:
            around = None if at_s is None else (at_s - _NEAR_S, at_s + _NEAR_S)
            return _Found(merged, None, (*coverage(merged, zone, around), *history.remarks))
        merged = await history.with_counts(cluster, chosen)
    answer_s = here.config.alerts.escalate_after_s
    whole = story(merged, chosen, policy_of(here.config), answer_s, everything=everything)
    notes = (*whole.gaps, *history.remarks)
    others = tuple(each for each in every if each.ongoing and each is not chosen)
    return _Found(merged, replace(whole, gaps=notes), notes, others)


async def _bundle(
    here: ClusterDir,
    tls: tuple[Path, str],
    cluster: Cluster,
    file: Path | None,
    at_s: float | None,
    json: bool,
) -> None:
    # Imported here, because SSH takes long to import.
    from flightmode.cli.incident_bundle import bundle

    zone = my_zone()
    try:
        found = await _find(here, cluster, at_s, zone, everything=True)
        whole, notes = found.story, ("No incident is recorded.", *found.notes)
    except FlightmodeError as failure:
        whole, notes = None, (failure.message,)
    await bundle(here, tls, file, (whole, notes), at_s, zone, in_json=json)


def _list(history: History, zone: tzinfo, json: bool) -> None:
    merged = history.merged
    found = [(each, impact(merged, each)) for each in incidents(merged)]
    notes = (*coverage(merged, zone), *history.remarks)
    if json:
        listed = [views.incident_data(*each) for each in found]
        as_json({"incidents": listed, "absent": dict(merged.absent), "notes": notes})
        return
    for each in (*views.list_view(found, zone), *views.notes_view(notes)):
        out.print(each)
    if not found:
        out.print("No incident is recorded in the last 30 days.")
        return
    at = datetime.fromtimestamp(found[-1][0].from_s, zone).isoformat(" ", "seconds")
    out.print(f"\nTo read one: flightmode incident --at {typed(at)}")


def _show(
    found: _Found, nothing: str, saved: Path | None, zone: tzinfo, *, json: bool, is_full: bool
) -> None:
    if json:
        shown = None if found.story is None else views.story_data(found.story)
        more = {"absent": dict(found.merged.absent), "notes": found.notes}
        as_json({"incident": shown, **more, "report": None if saved is None else str(saved)})
        return
    if found.story is None:
        for each in (f"N{nothing[1:]}.", *views.notes_view(found.notes)):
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
        lines = fit_story(found.story, found.others, zone, ending, out, height)
    for line in lines:
        out.print(line)
