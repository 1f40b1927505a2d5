"""Terminal and JSON output: the status, backups and decisions."""

import json
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any, Final

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from flightmode.backups.rules.second_storage import describe_second_shortfall
from flightmode.cli.app_status_lines import render_app_lines
from flightmode.cli.terminal import err, out
from flightmode.errors import BackupsDamaged, PagesDamaged
from flightmode.health.disk_checks import check_copy_room
from flightmode.health.finding import Finding
from flightmode.health.old_data_advice import advise_on_old_data
from flightmode.health.overload_notice import check_absorbed_overload
from flightmode.health.remedy_machine import find_remedy_machine, label_remedy
from flightmode.health.silent_machines import fold_findings
from flightmode.model.cluster.latency_timing_rules import NEAR_S, describe_commit_latency
from flightmode.model.cluster.old_sentences import list_failed_actions
from flightmode.model.monitoring.status import FullStatus, StatusEntryMachine, StatusNode, StatusWitnessWal
from flightmode.model.text.describe_pending_updates import REMEDY
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_json_strings
from flightmode.operations.checks.not_green_reasons import (
    are_customers_affected,
    describe_unexplained_processes,
)
from flightmode.operations.clients.api import decode_status
from flightmode.operations.local.formatting import format_size, format_time

__all__ = ["err", "format_size", "format_time", "out"]

_RUN_STYLE: Final = {"primary": "green", "standby": "green", "stopped": "red", "silent": "red"}


def print_json(value: object, *, one_line: bool = False) -> None:
    """Print one JSON document on standard output.  Use `one_line` for a stream of documents."""
    print(format_json(value, indent=None if one_line else 2), flush=True)


def format_json(value: object, *, indent: int | None = None) -> str:
    """Render JSON, and leave printable non-ASCII characters unescaped.

    Terminal control characters are escaped, which makes no difference to a JSON parser.
    """
    text = json.dumps(value, ensure_ascii=False, indent=indent)
    return "".join(each if each.isprintable() or each == "\n" else json.dumps(each)[1:-1] for each in text)


def render_status(body: dict[str, Any]) -> RenderableType:
    """Render the JSON of a status: the headline, the findings, the table of nodes, and notes.

    Names in the status are untrusted.  They are escaped, so that none can forge a line.
    """
    status = decode_status(FullStatus, escape_json_strings(body))
    backups = render_backup_status(status.backups, status.findings) if status.backups is not None else []
    if status.backups_unknown is not None:
        text = f"backups: their state is unknown: {status.backups_unknown}"
        backups.append(Text(text, style="yellow"))
    mute = map(_render_cannot_alert, status.mute)
    notes = (
        *_render_notes(status),
        *_render_round_trips(status),
        *_render_older_logs(status),
        *map(Text, advise_on_old_data(status)),
        *(Text(f"{each.what}: {each.remedy}", style="yellow") for each in check_copy_room(status)),
        *_render_web_entries(status),
        *(Text(f"notice: {notice.what}: {notice.remedy}") for notice in check_absorbed_overload(status)),
        *render_app_lines(status),
    )
    notes = (*notes, *backups, *mute, *_render_pending_updates(status))
    return Group(
        _render_headline(status),
        *_render_findings(status),
        *_render_outdated_processes(status),
        _build_nodes_table(status),
        *notes,
    )


def _render_pending_updates(status: FullStatus) -> Iterable[Text]:
    if due := status.updates_due:
        yield from (Text(f"updates: {each}", style="yellow") for each in due)
        yield Text("    next: ", style="dim").append(REMEDY, style="not dim")


def _render_outdated_processes(status: FullStatus) -> Iterable[Text]:
    """The processes that run another release, or an unknown one."""
    for _, text, remedy in describe_unexplained_processes(status):
        yield Text(f"- {text}", style="yellow" if remedy else "dim")
        if remedy:
            yield Text("    next: ", style="dim").append(remedy, style="not dim")


def _render_round_trips(status: FullStatus) -> Iterable[Text]:
    """Yield the primary's round trips and what they cost, unless all nodes are in one place."""
    primary, in_sync = status.writes, {each.name for each in status.nodes if each.sync}
    trips_ms = next((each.round_trips_ms for each in status.nodes if each.name == primary), {})
    if primary is None or max(trips_ms.values(), default=0) < NEAR_S * 1e3:
        return
    for name, ms in trips_ms.items():
        other = f"the round trip between {primary} and {name} is {ms} ms"
        yield Text(describe_commit_latency(primary, name, ms / 1e3) if name in in_sync else other, style="dim")


def _render_older_logs(status: FullStatus) -> Iterable[Text]:
    if (wal := status.witness_wal) is not None and wal.older_logs:
        text = f"{wal.witness} also keeps {format_count(wal.older_logs, 'older log')} of WAL"
        yield Text(f"{text}: flightmode explain FM692", style="dim")


def _render_web_entries(status: FullStatus) -> Iterable[Text]:
    """Yield the line of the web entries, if the cluster has any."""
    entry = status.entry
    if entry is None:
        return
    machines, ends_s = entry.machines, entry.certificate_ends_wall_s
    parts = [", ".join(map(_format_entry_machine, machines))]
    parts += ["maintenance is on"] if entry.maintenance else []
    left_s = 0.0 if ends_s is None else ends_s - status.wall_s
    parts += [f"the certificate lasts {humanize_duration(left_s)}"] if left_s > 0 else []
    serve = all(each.state == "serving" and each.in_dns is not False for each in machines)
    is_well = serve and left_s > 0 and not entry.maintenance
    yield Text(f"entries: {'; '.join(parts)}", style="" if is_well else "yellow")


_ENTRY_STATES: Final = {"serving": "serves", "no application": "has no application"}


def _format_entry_machine(machine: StatusEntryMachine) -> str:
    state = _ENTRY_STATES.get(machine.state, f"is {machine.state}")
    return f"{machine.name} {state}{' (not in DNS)' if machine.in_dns is False else ''}"


def _render_cannot_alert(node: str) -> Text:
    text = f"alerts: the steward of {node} could not alert anyone"
    return Text(f"{text}; on {node}: flightmode logs --steward", style="yellow")


def _render_headline(status: FullStatus) -> Text:
    if are_customers_affected(status):
        return Text(status.headline, style="bold red")
    return Text(status.headline, style="bold green" if status.green else "bold yellow")


def _render_findings(status: FullStatus) -> Iterable[Text]:
    """Yield each finding with its cause, its code, and the command to type next."""
    for each in fold_findings(status.findings):
        style = "red" if each.level == "alarm" else "yellow"
        yield Text(f"- {each.what}", style=style).append(f"  {each.code}", style="dim")
        label = label_remedy("next", find_remedy_machine(each))
        yield Text(f"    {label}", style="dim").append(each.remedy, style="not dim")


def _build_nodes_table(status: FullStatus) -> Table:
    titles = ("node", "role", "postgres", "sync", "timeline", "lag", "fence", "disk", "heard")
    # On a phone, or with long names, all columns together leave no room for the names.
    longest = max((len(each.name) for each in status.nodes), default=0)
    shown = range(len(titles)) if out.width >= max(76, 66 + longest) else (0, 1, 2, 3, 8)
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for column in shown:
        table.add_column(titles[column], header_style="dim")
    for row in (_node_row(node, status.witness_wal) for node in status.nodes):
        table.add_row(*(row[column] for column in shown))
    return table


def _node_row(node: StatusNode, wal: StatusWitnessWal | None) -> tuple[str | Text, ...]:
    witness = node.kind == "witness"
    run = "" if witness or node.run is None else node.run
    look = _RUN_STYLE.get(run, "yellow") if node.heard else "dim"
    disk = "" if witness or node.disk_free is None else f"{node.disk_free:.0%} free"
    return (
        Text(node.name, style="bold"),
        node.role,
        Text(_format_postgres_column(node, run), style=look),
        "yes" if node.sync else "",
        "" if node.timeline is None else str(node.timeline),
        _format_lag_column(node, wal),
        "" if witness or node.fence_level is None else node.fence_level.removeprefix("fence+"),
        disk,
        _render_last_heard(node),
    )


def _format_lag_column(node: StatusNode, wal: StatusWitnessWal | None) -> str:
    if wal is not None and wal.witness == node.name:
        return "unknown" if wal.lag_bytes is None else format_size(wal.lag_bytes)
    return "" if node.lag_bytes is None else format_size(node.lag_bytes)


def _format_postgres_column(node: StatusNode, run: str) -> str:
    """Return a node's `postgres` column.  A silent node's report is marked as possibly outdated."""
    if run and not node.heard:
        return f"last seen as {run}"
    job = f" ({node.job})" if node.job else ""
    return f"{run}{' streaming' if node.streaming else ''}{job}"


def _render_last_heard(node: StatusNode) -> Text:
    if node.heard:
        return Text("now", style="green")
    if node.silent_s is None:
        return Text("never" if node.version is None else "not recently", style="red")
    return Text(f"{humanize_duration(node.silent_s)} ago", style="red")


def _render_notes(status: FullStatus) -> Iterable[Text]:
    """Yield notes on a pause, a handover, an upgrade and requests, and say who answered."""
    state, seen = status.state, f"as {status.node} sees it, {status.age_s:.1f} s ago"
    if state is None:
        yield Text(seen, style="dim")
        return
    if state.paused_until_wall_s is not None:
        until = format_time(state.paused_until_wall_s)
        text = f"PAUSED by {state.paused_by} until {until}: no failover till then"
        yield Text(text, style="bold yellow")
    if state.handover_to is not None:
        yield Text(f"handing over to {state.handover_to}", style="yellow")
    major = status.major_upgrade
    if major and major.upgrade and (major.just_failed or not major.upgrade["ended_wall_s"]):
        yield Text(major.says, style="yellow" if major.just_failed else "cyan")
    for each in status.requests:
        whom = f" of {each.node}" if each.node else ""
        yield Text(f"requested by {each.asked_by}: {each.kind}{whom}", style="cyan")
    if not status.store_reachable:
        why = status.problem or f"etcd does not answer {status.node}"
        yield Text(f"{why}: this may be out of date", style="bold red")
    since = f"term {state.term} since {format_time(state.since_wall_s)} ({state.reason})"
    yield Text(f"{since}; {seen}", style="dim")


def render_backup_status(found: dict[str, Any], shown: Sequence[Finding] = ()) -> list[Text]:
    """Render the latest restorable point, problems, gaps and the rehearsal.  Skip damage that is `shown`."""
    codes = {each.code for each in shown}
    # Released versions do not report damage.
    lines, damage, lost = [], found.get("damage"), found.get("wal_damage")
    if found["newest_wall_s"] is not None:
        age_s = max(found["wall_s"] - found["newest_wall_s"], 0.0)
        lines.append(Text(f"backups: the latest restorable point is {humanize_duration(age_s)} old"))
    elif found["spans"]:
        lines.append(Text("backups: there is none of the current data yet", style="yellow"))
    elif damage is not None or lost is not None:
        lines.append(Text("backups: none of them can be restored", style="bold red"))
    elif found["running"] is not None:
        lines.append(Text("backups: the first backup is running"))
    else:
        lines.append(Text("backups: there is none yet", style="yellow"))
    if found["problem"] is not None:
        lines.append(Text(f"backups: {found['problem']}", style="bold red"))
    if damage is not None and PagesDamaged.code not in codes:
        lines.append(Text(f"backups: {damage}. Next: {PagesDamaged.hint}", style="bold red"))
    if lost is not None and BackupsDamaged.code not in codes:
        lines.append(Text(f"backups: {lost}. Next: {BackupsDamaged.hint}", style="bold red"))
    lines += [*_render_backup_gaps(found["spans"]), *_render_last_rehearsal(found, "backups", found["wall_s"])]
    return [*lines, *_render_second_storage(found)]


def _render_second_storage(found: dict[str, Any]) -> Iterable[Text]:
    """Yield the second storage's age, whether it has everything, and its last rehearsal."""
    if (second := found.get("second")) is None:
        return
    title, shortfall = "second storage", describe_second_shortfall(found)
    if second["newest_wall_s"] is not None:
        age = humanize_duration(max(found["wall_s"] - second["newest_wall_s"], 0.0))
        yield Text(f"{title}: the latest restorable point is {age} old")
    style = "" if shortfall is None else "yellow" if second["problem"] is None else "bold red"
    yield Text(f"{title}: {shortfall or 'it has everything that the first has'}", style=style)
    yield from _render_last_rehearsal(second, title, found["wall_s"])


def _render_backup_gaps(spans: Sequence[dict[str, float]]) -> Iterable[Text]:
    """Yield a warning for each gap between two restorable time ranges of the live history."""
    for before, after in pairwise(each for each in spans if not each.get("abandoned")):
        since, until = format_time(before["to_wall_s"]), format_time(after["from_wall_s"])
        text = f"backups: no moment from {since} to {until} can be restored"
        yield Text(text, style="yellow")


def _render_last_rehearsal(found: dict[str, Any], title: str, wall_s: float) -> Iterable[Text]:
    """Yield the result of the last rehearsal, if there was one."""
    if found.get("rehearsed_wall_s") is None:
        return
    ago = humanize_duration(wall_s - found["rehearsed_wall_s"])
    if found["rehearsal_problem"] is not None:
        why = found["rehearsal_problem"]
        yield Text(f"{title}: a test restore failed {ago} ago: {why}", style="bold red")
    elif found["newest_wall_s"] is not None:
        took = humanize_duration(found["rehearsal_took_s"])
        yield Text(f"{title}: restored and verified {ago} ago, in {took}")


def render_decision(told: dict[str, Any]) -> Text:
    """Render one decision: its time, node, rule, reason, problem and actions."""
    told = escape_json_strings(told)
    text = Text(f"{format_time(told['wall_s'], seconds=True)}  {told['node']}  ", style="dim")
    text.append(told["rule"], style="bold")
    text.append(f"\n    {told['why']}", style="not dim")
    if told["problem"]:
        text.append(f"\n    {told['problem']}", style="bold red")
    failed = list_failed_actions(told["did"], told.get("failed"))
    for done in told["did"]:
        text.append(f"\n    -> {done}", style="red" if done in failed else "not dim cyan")
    return text
