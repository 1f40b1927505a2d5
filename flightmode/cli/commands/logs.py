"""`flightmode logs`: the logs of Flightmode's services, of PostgreSQL and of the application."""

import asyncio
import time
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from flightmode.backups.rules.time_parsing import parse_since
from flightmode.cli.options import AsJson, ConfigPath
from flightmode.cli.output import print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import MomentUnclear, RequestWrong
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.backups.parse_time import format_utc, local_zone
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.logs import local
from flightmode.operations.logs.remote import LogLine, MachineLog, show_logs
from flightmode.operations.logs.sources import ACCESS_LOG, LogPeriod, LogSource, choose_machines, find_source
from flightmode.parts.app.deploy.staging.deploy import select_staging_site

_HELP: Final = "flightmode logs --help"
_USUAL_LINES: Final = 100
_OF_A_NODE: Final = ("agent", "fence", "steward", "postgres")
"""A node that runs without systemd writes these to files."""


def _make_flag(name: str, what: str) -> Any:
    return typer.Option(f"--{name}", help=f"Show the log of {what}.")


Machine = Annotated[
    str | None,
    typer.Option(
        "--node",
        "--machine",
        "-n",
        envvar="FLIGHTMODE_NODE",
        metavar="NAME",
        help="Show only the lines of this machine.",
    ),
]
Since = Annotated[
    str | None, typer.Option(metavar="TIME", help='Start at this time: 10m, "1 hour ago", 14:03 or a date.')
]
Lines = Annotated[int | None, typer.Option(help="How many lines. Default: 100, or all with --since.", min=1)]


def logs(
    config: ConfigPath = DEFAULT_CONFIG,
    node: Machine = None,
    app: Annotated[bool, _make_flag("app", "your application and its workers")] = False,
    worker: Annotated[str | None, typer.Option(metavar="NAME", help="Show the log of one worker.")] = None,
    staging: Annotated[bool, _make_flag("staging", "the staging site, or of its --worker")] = False,
    jobs: Annotated[bool, _make_flag("jobs", "the job runner")] = False,
    postgres: Annotated[bool, _make_flag("postgres", "PostgreSQL")] = False,
    fence: Annotated[bool, _make_flag("fence", "the fence")] = False,
    steward: Annotated[bool, _make_flag("steward", "the steward")] = False,
    entry: Annotated[bool, _make_flag("entry", "HAProxy, nginx, scheduler and controller")] = False,
    access: Annotated[bool, _make_flag("access", "requests to the web entries")] = False,
    proxy: Annotated[bool, _make_flag("proxy", "the database proxy")] = False,
    cache: Annotated[bool, _make_flag("cache", "the cache")] = False,
    etcd: Annotated[bool, _make_flag("etcd", "etcd")] = False,
    wal: Annotated[bool, _make_flag("wal", "WAL streaming to the witness")] = False,
    probes: Annotated[bool, typer.Option("--probes", help="Like --app, but include successful health checks.")] = False,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Show new lines until Ctrl-C.")] = False,
    since: Since = None,
    lines: Lines = None,
    json: AsJson = False,
) -> None:
    """Show the newest log lines of the agents, of your application, or of another service.

    On your own computer, this merges the lines of all machines by time, and --json prints one object for each line.
    On one of the machines, it shows that machine's log.
    Exit status: 69 a machine's log is missing.
    """
    flags = {"app": app or probes or staging or worker is not None, "jobs": jobs, "postgres": postgres}
    flags |= {"fence": fence, "steward": steward, "entry": entry, "proxy": proxy}
    flags |= {"cache": cache, "etcd": etcd, "wal": wal, "access": access}
    chosen = [name for name, is_set in flags.items() if is_set] or ["agent"]
    if chosen[1:]:
        text = f"choose only one of these logs: {', '.join(chosen)}"
        raise RequestWrong(text, hint=_HELP)
    period, here = _parse_period(since, lines), load_cluster_dir(config)
    source = find_source(
        (select_staging_site(here) if staging else here).config, chosen[0], worker, shows_probes=probes
    )
    if not local.is_operator_machine(here, source, node):
        _show_local_log(here, source, node, period, follow=follow, json=json)
        return
    names, report = choose_machines(source, node), make_progress_printer(json=json)
    show = _print_json if json else partial(_print_line, max(map(len, names)))
    machines = [MachineLog(here, source, name, report) for name in names]
    asyncio.run(show_logs(machines, period, show, follow=follow))


def _parse_period(since: str | None, lines: int | None) -> LogPeriod:
    if since is None:
        return LogPeriod(lines or _USUAL_LINES)
    try:
        return LogPeriod(lines, max(1.0, parse_since(since, time.time(), local_zone())))
    except MomentUnclear as unclear:
        raise MomentUnclear(f"--since: {unclear.message}", hint=_HELP) from None


def _list_options(period: LogPeriod, *, follow: bool, json: bool) -> list[str]:
    """Return the user's options for another machine, as words that need no quotes and no time zone."""
    options = ["--since", format_utc(int(period.since_s))] if period.since_s else []
    if period.count is not None and period != LogPeriod(_USUAL_LINES):
        options += ["--lines", str(period.count)]
    if follow:
        options.append("--follow")
    if json:
        options.append("--json")
    return options


def _show_local_log(
    cluster_dir: ClusterDir, source: LogSource, node: str | None, period: LogPeriod, *, follow: bool, json: bool
) -> None:
    path: Path | None = None
    options = _list_options(period, follow=follow, json=json)
    if source.name in _OF_A_NODE:
        asked = cluster_dir.resolve_node(node)
        path = local.find_log_file(cluster_dir, asked, source.name)
        local.refuse_remote_node(cluster_dir, asked, source, options)
    else:
        local.refuse_missing_log(cluster_dir, source, node, options)
    tail = local.tail
    if source.name == "access":
        path = Path(ACCESS_LOG)
        local.refuse_missing_access_log(path)
        tail = local.tail_with_rotated
    if path is None:
        local.exec_journalctl(source, period, follow=follow, json=json)
    elif follow:
        for line in local.follow_file(path, period):
            if json:
                print_json({"file": str(path), "line": line}, one_line=True)
            else:
                print(_escape_line(line), flush=True)
    elif json:
        print_json({"file": str(path), "lines": tail(path, period)})
    else:
        for line in tail(path, period):
            print(_escape_line(line))


def _print_line(width: int, line: LogLine) -> None:
    """Label each line of the text, so that none can pass for another machine's."""
    at = datetime.fromtimestamp(line.wall_s).isoformat(" ", "milliseconds")
    for text in line.text.removesuffix("\n").split("\n"):
        print(_escape_line(f"{at} {line.machine:{width}} {line.service}: {text}"), flush=True)


def _print_json(line: LogLine) -> None:
    at = datetime.fromtimestamp(line.wall_s).astimezone().isoformat(timespec="microseconds")
    told = {"time": at, "machine": line.machine, "service": line.service, "line": line.text}
    print_json(told, one_line=True)


def _escape_line(line: str) -> str:
    """Escape control characters in a log line, because programs log client input unchanged.

    Tabs stay: PostgreSQL indents continuation lines with them.
    """
    return escape_unprintable(line, keep="\t")
