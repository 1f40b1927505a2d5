"""`flightmode preflight`, `fly` and `land`: for times when the owner can't be reached."""

import asyncio
from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated, Any, Final

import typer
from rich.text import Text

from flightmode.cli.options import AsJson, ConfigPath
from flightmode.cli.output import err, format_time, out, print_json
from flightmode.cli.passphrase_dialog import check_saved_passphrase
from flightmode.cli.preflight_report import checks_json, show_checks
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import FirstAidFailed, FirstAidGiven, NotConfirmed
from flightmode.health.preflight import FlightCheck, show_findings
from flightmode.health.remedy_machine import find_remedy_machine, label_remedy
from flightmode.health.silent_machines import fold_findings
from flightmode.model.monitoring import first_aid
from flightmode.model.monitoring.status import Status
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.operations import preflight_fly_land
from flightmode.operations.backups.parse_time import parse_deadline
from flightmode.operations.clients.api import decode_status
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.preflight_fly_land import FlightSummary, alert_ended_s
from flightmode.parts.entry.checks.rules.preflight import UPLOADS

Until = Annotated[
    str, typer.Option("--until", help='When you are back: "2026-12-27 18:00", "18:00" or "2 days".', metavar="TIME")
]
PassphraseStdin = Annotated[
    bool, typer.Option("--passphrase-stdin", help="Read your copy of the backup passphrase from standard input.")
]


def preflight(
    until: Until = "1 day",
    passphrase_stdin: PassphraseStdin = False,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """GO or NO-GO: check whether you can safely be out of reach until the given time.

    Each line reports one check. NO-GO marks a problem that you must fix, and gives the command. WAIT marks a
    pending result, and says when it is due. At a terminal, you are asked once for your copy of the backup
    passphrase. With a DNS provider, each database node writes and removes a test record, which can take minutes.
    Exit status: 0 GO; 1 NO-GO or WAIT; 69 no node answers.
    """
    cluster_dir, until_s = load_cluster_dir(config), parse_deadline(until)
    found = _run_checks(cluster_dir, until_s, json=json, from_stdin=passphrase_stdin)
    go = all(each.go for each in found)
    if json:
        print_json(checks_json(found, until_s))
    else:
        show_checks(found, until_s, _unchecked_uploads_note(cluster_dir))
    if not go:
        raise typer.Exit(1)


def _run_checks(
    cluster_dir: ClusterDir, until_s: float, *, json: bool, from_stdin: bool = False
) -> tuple[FlightCheck, ...]:
    """Ask the owner first, because the nodes may take minutes."""
    passphrase = check_saved_passphrase(cluster_dir, json=json, from_stdin=from_stdin)
    report = make_progress_printer(json=json, words=err)
    found = asyncio.run(preflight_fly_land.run_preflight_checks(cluster_dir, until_s, report))
    return (*found, *show_findings(passphrase=passphrase))


def _unchecked_uploads_note(cluster_dir: ClusterDir) -> str:
    return UPLOADS if cluster_dir.config.entry.domains and not cluster_dir.config.uploads.bucket else ""


def fly(
    until: Until,
    anyway: Annotated[bool, typer.Option("--anyway", help="Fly despite a NO-GO, which is still shown.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
) -> None:
    """Begin a flight: while you are out of reach, alarms go to your deputy first.

    Until `flightmode land`, these risky commands are refused without --during-flight: `upgrade`, `config apply`,
    `deploy`, `rollback`, `move`, `drain`, `undrain`, `maintenance`, `secrets renew`, `passwords` with `change` or
    `finish`, `node` with `add`, `remove` or `replace`, and a `provision` that would change something.
    """
    cluster_dir, until_s = load_cluster_dir(config), parse_deadline(until)
    found = _run_checks(cluster_dir, until_s, json=json)
    go = all(each.go for each in found)
    if not json:
        show_checks(found, until_s, _unchecked_uploads_note(cluster_dir))
    if not go and not anyway:
        is_broken = any(each.must_be_fixed for each in found)
        what = "fix the NO-GO items" if is_broken else "wait until everything is known"
        text = f"{what}, or add --anyway"
        raise NotConfirmed(text, hint="flightmode fly --help", changed_nothing=True)
    done = asyncio.run(preflight_fly_land.start_flight(cluster_dir, until_s))
    if json:
        print_json(done)
    else:
        out.print("have a good flight; when you are back: flightmode land")


def land(config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """End a flight, and show what happened, what was done, and what needs attention."""
    found = asyncio.run(preflight_fly_land.end_flight(load_cluster_dir(config)))
    if json:
        times = {"stopped_s": found.write_outage_s, "hurt_s": found.degraded_s, "unmeasured_s": found.unmeasured_s}
        print_json({**asdict(found), **times, "unknown_s": found.unknown_s})
    else:
        _print_flight_summary(found)


_PAGE: Final = 12
"""The maximum number of lines in each list, so that the report fits on about one page."""


def _print_flight_summary(found: FlightSummary) -> None:
    away_s = found.landed_wall_s - found.began_wall_s
    out.print(Text(f"welcome back: you were away for {humanize_duration(away_s)}", style="bold"))
    for line in _describe_customer_impact(found):
        out.print(line)
    _print_titled_list("changes of the primary", [_format_failover(each) for each in found.failovers])
    dns = [f"{format_time(each.wall_s)}  {each.what}: {each.why}" for each in found.dns_changes or ()]
    _print_titled_list("changes of DNS", ["unknown: no node could say"] if found.dns_changes is None else dns)
    listed = (FirstAidGiven.code, FirstAidFailed.code) if found.first_aid else ()
    status = decode_status(Status, found.status)
    _print_titled_list("alerts", [_format_alert(x, status) for x in found.alerts if x["code"] not in listed])
    aid = [f"{format_time(each.wall_s)}  {first_aid.describe_applied_remedy(each)}" for each in found.first_aid or ()]
    _print_titled_list("first aid", ["unknown: no node could say"] if found.first_aid is None else aid)
    told = [f"{format_time(each['wall_s'])}  {each['who']}: {each['what']}" for each in found.deeds]
    _print_titled_list("done by people", told)
    is_open = any(alert_ended_s(each) is None and not each.get("outage") for each in found.alerts)
    if is_open and status.green:
        out.print("now: your customers are served, but an alert is still open: flightmode alerts")
    else:
        out.print(f"now: {status.headline}")
    for finding in fold_findings(status.findings):
        label = label_remedy("type", find_remedy_machine(finding))
        out.print(f"look at: {finding.what}\n  {label}{finding.remedy}")


def _describe_customer_impact(found: FlightSummary) -> Sequence[str]:
    """Say what customers got.  They noticed nothing only if that was seen all the time."""
    why = "no steward could tell" if found.is_watched else "without [people], no steward checks for alerts"
    times = (
        (found.write_outage_s, "your customers could not save anything for {} in total"),
        (found.degraded_s, "your customers got errors or had to wait for {} in total"),
        (found.unmeasured_s, "for {}, a proxy or a website was not measured"),
        (found.unknown_s, f"for {{}}, it is unknown whether your customers were served: {why}"),
    )
    lines = [
        text.format(f"{time_s:.1f} s" if time_s < 120 else humanize_duration(time_s))
        for time_s, text in times
        if time_s
    ]
    return lines or ["your customers noticed nothing"]


def _print_titled_list(title: str, lines: Sequence[str]) -> None:
    """Print the newest `_PAGE` lines under a title, and say how to see the earlier ones."""
    if not lines:
        return
    out.print(Text(f"{title}:", style="bold"))
    for line in lines[-_PAGE:]:
        out.print(f"  {line}")
    if len(lines) > _PAGE:
        out.print(f"  and {len(lines) - _PAGE} earlier: flightmode land --json shows all")


def _format_failover(each: dict[str, Any]) -> str:
    return f"{format_time(each['wall_s'])}  {each['leader']} took over: {each['reason']}"


def _format_alert(each: dict[str, Any], status: Status) -> str:
    began_s, until_s = each.get("began_wall_s", each["raised_wall_s"]), alert_ended_s(each)
    # The status is a few seconds newer than the steward's last look.
    is_over = until_s is not None or status.customers == CustomerVerdict.SERVED
    notes = [f"{each['acknowledged_by']} took care of it"] if each["acknowledged_by"] else []
    if each.get("outage") and is_over:
        what = f'{each["outage"]} The alarm said: "{each["cause"]}"'
    else:
        what = each["cause"]
        if until_s is None:
            notes.insert(0, "still open")
        elif each["level"] != "news" or until_s > began_s:
            notes.insert(0, f"ended after {humanize_duration(until_s - began_s)}")
    if each["count"] > 1:
        notes.append(f"it happened {format_count(each['count'], 'time')}")
    return f"{format_time(began_s)}  {what} {'(' + ', '.join(notes) + ')' if notes else ''}".rstrip()
