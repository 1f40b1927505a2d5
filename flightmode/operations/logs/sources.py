"""Which logs there are, which machines have them, and the commands that print them.  Pure."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from shlex import join
from typing import Final

from flightmode.config import Config, locations_of
from flightmode.config.derived.app_machine_selection import app_machines, cache_client_machines
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.errors import NoEntry, RequestWrong
from flightmode.model.app import cache
from flightmode.model.app.app_paths import STAGING, AppInstance
from flightmode.model.app.app_report import FINISHING
from flightmode.model.cluster.member import NodeKind
from flightmode.model.web import access_log, nginx_paths, scheduler
from flightmode.model.web.entry_controller_settings import CONTROLLER, HAPROXY, STATE_DIR, USER
from flightmode.operations.logs import journal_grep, postgres_file
from flightmode.operations.logs.probe_lines import build_shown_pattern
from flightmode.provision.desired.desired_state import AGENT, ETCD, FENCE, PROXY, STEWARD, WAL_UNITS
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

ACCESS_LOG: Final = f"{STATE_DIR}/{access_log.FILE}"
NO_ACCESS_LOG: Final = (
    "there is no access log on this machine. Its entry"
    " still has entry.access_log = false (run `flightmode provision`),"
    " or is not running (see `flightmode logs --entry`)"
)
ANCHOR: Final = b"anchor "
"""Marks the journal's newest entry of any unit.  An empty log is followed from there."""
_JOURNAL: Final = (
    *("journalctl", "--no-pager", "--quiet", "--all", "--output=json"),
    "--output-fields=MESSAGE,UNIT,_PID,_SYSTEMD_UNIT",
)


@dataclass(frozen=True, slots=True)
class LogSource:
    """One kind of log."""

    name: str
    option: str
    """What the user types for it."""
    machines: tuple[str, ...]
    filters: tuple[str, ...]
    """Options for journalctl.  Empty for PostgreSQL's log and the access log, which are files."""
    grep: tuple[str, ...] = ()
    """More options for journalctl, which hide our probes."""


@dataclass(frozen=True, slots=True)
class LogPeriod:
    """Which of the past lines are wanted."""

    count: int | None
    """Only so many of the newest.  None: all."""
    since_s: float = 0.0


def find_source(config: Config, name: str, worker: str | None = None, *, shows_probes: bool = False) -> LogSource:
    """Return the log of that name, such as `agent`.  Raises RequestWrong, NoEntry."""
    if name == "app":
        return _find_app_source(config, worker, shows_probes=shows_probes)
    if name == "access":
        return _find_access_source(config)
    nodes, apps = tuple(config.nodes), app_machines(config)
    databases = tuple(each for each in nodes if config.nodes[each].kind is NodeKind.DATABASE)
    proxies = (*config.provision.apps, *apps, *entry_machines(config))
    caches = (*nodes, *cache_client_machines(config)) if cache_client_machines(config) else ()
    machines, units = {
        "agent": (nodes, (AGENT,)),
        "steward": (nodes, (STEWARD,)),
        "etcd": (nodes, (ETCD,)),
        "wal": (nodes, WAL_UNITS),
        "fence": (databases, (FENCE,)),
        "postgres": (databases, ()),
        "proxy": (proxies or databases, (PROXY,)),
        "entry": (entry_machines(config), (nginx_paths.UNIT, scheduler.UNIT, HAPROXY, CONTROLLER)),
        "cache": (caches, (cache.SERVER, cache.SENTINEL, cache.PROXY)),
        "jobs": (apps if config.jobs else (), ()),
    }[name]
    if not machines:
        text = f"flightmode.toml has no [{name}]"
        raise NoEntry(text) if name == "entry" else RequestWrong(text, hint="flightmode logs -h")
    option = "" if name == "agent" else f"--{name}"
    # Each run of a job has a new unit, and journalctl expands a pattern only when it starts.
    filters = ("--identifier=flightmode-jobs",) if name == "jobs" else _unit_filters(units)
    return LogSource(name, option, tuple(dict.fromkeys(machines)), filters)


def _unit_filters(units: Iterable[str]) -> tuple[str, ...]:
    return tuple(f"--unit={each}" for each in units)


def _find_access_source(config: Config) -> LogSource:
    if not entry_machines(config):
        raise NoEntry("flightmode.toml has no [entry]")
    if not config.entry.access_log:
        text = "there is no access log, because flightmode.toml has entry.access_log = false"
        raise RequestWrong(text, hint="flightmode logs --app")
    return LogSource("access", "--access", entry_machines(config), ())


def _list_worker_units(at: AppInstance, worker: str) -> tuple[str, ...]:
    """A replaced worker finishes its tasks in a scope."""
    unit = at.worker_unit_name(worker)
    return (unit,) if at == STAGING else (unit, f"{FINISHING}{worker}.*.scope")


def _find_app_source(config: Config, worker: str | None, *, shows_probes: bool) -> LogSource:
    machines, workers = app_machines(config), config.app.workers
    if not machines:
        raise RequestWrong("flightmode.toml has no [app]", hint="flightmode deploy --help")
    at = config.app.instance
    site = " --staging" if at == STAGING else ""
    if worker is None:
        units = (at.web_unit, *(unit for name in workers for unit in _list_worker_units(at, name)))
        if shows_probes:
            return LogSource("app", f"--app{site} --probes", machines, _unit_filters(units))
        grep = ("--case-sensitive=true", f"--grep={build_shown_pattern(config)}")
        return LogSource("app", f"--app{site}", machines, _unit_filters(units), grep)
    if worker not in workers:
        there = f"choose from: {', '.join(workers)}" if workers else "there are none"
        raise RequestWrong(f"there is no worker {worker!r}; {there}", hint="flightmode logs --app")
    units = _list_worker_units(at, worker)
    return LogSource("app", f"--worker {worker}{site}", machines, _unit_filters(units))


def choose_machines(source: LogSource, asked: str | None) -> Sequence[str]:
    """Return the machine that was asked for, or all.  Raises RequestWrong."""
    if asked is None:
        return source.machines
    if asked not in source.machines:
        lacks = {"app": "runs no application", "entry": "has no web entry", "access": "has no web entry"}
        what = lacks.get(source.name, f"has no {source.name}")
        raise RequestWrong(f"{asked!r} {what}; choose from: {', '.join(source.machines)}")
    return [asked]


def past_lines_command(config: Config, source: LogSource, machine: str, period: LogPeriod) -> str:
    """Return a command that prints past lines.  Some may be older than the period."""
    if not source.filters:
        return _log_file_command(config, source, machine, [period.count, period.since_s, source.name == "access"])
    # With both limits, Debian 12's journalctl would keep the first lines.
    limit = f"--since=@{max(1, int(period.since_s))}"
    limit = limit if period.count is None else f"--lines={period.count}"
    anchor = sh(t'printf "{ANCHOR.decode():raw}%s\\n" "$({_JOURNAL} --lines=1)"')
    if source.grep:
        command = _journalctl_command(source, limit, *(() if period.count is None else ("--reverse",)))
        return sh(t"{anchor:raw}\nexec {module_source_argv(journal_grep)} {command:raw}")
    return f"{anchor}\nexec {_journalctl_command(source, limit)}"


def follow_command(config: Config, source: LogSource, machine: str, cursor: str) -> str:
    """Return a command that prints each line after the cursor, and perhaps the cursor's own.

    `--after-cursor` would skip another line if a power cut has taken the cursor's.  Without
    `--merge`, `--follow` would leave out the last lines before a reboot.
    """
    if not source.filters:
        return _log_file_command(config, source, machine, cursor)
    start = [f"--cursor={cursor}"] if cursor else []
    return f"exec {_journalctl_command(source, '--follow', '--no-tail', '--merge', *start)}"


def _journalctl_command(source: LogSource, *options: str) -> str:
    return join([*_JOURNAL, *source.filters, *source.grep, *options])


def _log_file_command(config: Config, source: LogSource, node: str, asked: object) -> str:
    """The file's directory belongs to the service's user, who could put a link there."""
    is_access_log = source.name == "access"
    path = ACCESS_LOG if is_access_log else str(locations_of(config, node).postgres_log)
    user = USER if is_access_log else config.postgres.user
    program = module_source_argv(postgres_file)
    words = ["runuser", "-u", user, "--", *program, path, json.dumps(asked)]
    command = sh(t"cd / && exec {words}")
    if not is_access_log:
        return command
    # During a rotation, only the older file exists.
    exists = t"test -e {path} || test -e {path}.1"
    return sh(t"{exists} || {{ echo {NO_ACCESS_LOG} >&2; exit 1; }}\n{command:raw}")
