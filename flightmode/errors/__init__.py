"""Every error a person or a program may meet, in one tree.

    FlightmodeError
    ├── StoreError            FM1xx  etcd
    ├── PostgresError         FM2xx  the local PostgreSQL
    ├── FenceError            FM3xx  the parent process of PostgreSQL
    ├── ConfigError           FM4xx  flightmode.toml and its files
    ├── InterfaceError        FM5xx  command line and REST
    ├── AgentError            FM6xx  what a node refuses to do, and why
    ├── ProxyError            FM70x  the connection pool next to an application
    ├── EntryError            FM72x  the way in for web traffic
    ├── JobError              FM77x  scheduled jobs
    ├── ProvisionError        FM8xx  setting up the hosts in flightmode.toml
    └── ArchiveError          FM9xx  backups

A code never changes, so a full range has spilled into others: the number does not tell the subject.

Each class answers three questions: whose fault (its branch), may I try again
(`retry`), and what now (`hint`, a command to type).  `code` is stable: scripts
may match on it.  `exit_status` follows sysexits.h where it has a word for it.

An error is defined in the module of its subject, and can be imported from this package.  The findings
of `health/` and a few errors of the agent are defined beside their code: see `_MORE_MODULES`.
"""

from importlib import import_module

from flightmode.errors.agent import *
from flightmode.errors.app import *
from flightmode.errors.backup import *
from flightmode.errors.base import FlightmodeError as FlightmodeError
from flightmode.errors.base import read_code as read_code
from flightmode.errors.cli_and_api import *
from flightmode.errors.config import *
from flightmode.errors.dashboard_and_bundle import *
from flightmode.errors.databases import *
from flightmode.errors.deploy import *
from flightmode.errors.disaster_drill import *
from flightmode.errors.drill import *
from flightmode.errors.drill_outcomes import *
from flightmode.errors.entry import *
from flightmode.errors.fault import *
from flightmode.errors.fence import *
from flightmode.errors.imports import *
from flightmode.errors.incident import *
from flightmode.errors.jobs import *
from flightmode.errors.limits import *
from flightmode.errors.major_upgrade_command import *
from flightmode.errors.major_upgrade_node import *
from flightmode.errors.node_reports import *
from flightmode.errors.notify import *
from flightmode.errors.postgres import *
from flightmode.errors.provision import *
from flightmode.errors.proxy import *
from flightmode.errors.record import *
from flightmode.errors.run_and_logs import *
from flightmode.errors.staging_site import *
from flightmode.errors.store import *

_MORE_MODULES = (
    "flightmode.health.finding_codes",
    "flightmode.health.external_service_checks",
    "flightmode.health.entry_finding_codes",
    "flightmode.health.release_finding_codes",
    "flightmode.health.worker_finding_codes",
    "flightmode.health.cache_finding_codes",
    "flightmode.agent.stop_postgres_gracefully",
    "flightmode.agent.action_executor",
)
"""The modules that define codes outside this package."""


def _list_subclasses(kind: type[FlightmodeError]) -> list[type[FlightmodeError]]:
    return [kind, *(each for child in kind.__subclasses__() for each in _list_subclasses(child))]


def all_error_classes() -> tuple[type[FlightmodeError], ...]:
    """The whole tree, in the order of the codes."""
    for module in _MORE_MODULES:
        import_module(module)
    return tuple(sorted(_list_subclasses(FlightmodeError), key=lambda kind: kind.code))


def find_error_class(code: str) -> type[FlightmodeError] | None:
    """Return the class of a code.  It imports further modules only until it has found the code."""
    for module in (__name__, *_MORE_MODULES) if code.startswith("FM") else ():
        import_module(module)
        if found := next((each for each in _list_subclasses(FlightmodeError) if each.code == code), None):
            return found
    return None


def error_from_code(code: str, message: str, hint: str) -> FlightmodeError:
    """The error of that code, as another node told it."""
    failure = FlightmodeError.__new__(find_error_class(code) or FlightmodeError)
    FlightmodeError.__init__(failure, message, hint=hint)
    return failure


def hint_for_message(told: str) -> str | None:
    """Return the command to type next for a node's `CODE: text`, or None if the code is unknown."""
    kind = find_error_class(read_code(told))
    return None if kind is None else kind.hint
