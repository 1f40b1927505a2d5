"""Describes the dataclasses that the API sends, for OpenAPI and the reference.

The node and its readers share these dataclasses, so a command needs no pydantic.  Their docstrings are the public text.
"""

import ast
import inspect
import operator
from dataclasses import MISSING, fields
from functools import cache, reduce
from itertools import pairwise
from types import GenericAlias, UnionType
from typing import Any, Final, get_args, get_origin

from pydantic import BaseModel, Field, create_model

from flightmode.alerts.rules.availability import ServiceLevelPeriod
from flightmode.api.endpoint import ApiAnswer
from flightmode.backups.rules.restorable import RestorableSpan
from flightmode.health.machine_load_history import HourlyPeak, MachineReadings
from flightmode.health.outside_heartbeat_rules import HeartbeatPing
from flightmode.health.reported_facts import DependencyState, ReportedReadings
from flightmode.model.app.jobs import CachedJobRuns, JobsAnswer
from flightmode.model.monitoring.first_aid import FirstAidState
from flightmode.model.monitoring.resource_limits import LimitsAnswer
from flightmode.model.monitoring.status import (
    Status,
    StatusAppMachine,
    StatusEntry,
    StatusEntryMachine,
    StatusNode,
    StatusRequest,
    StatusTerm,
    StatusUpgrade,
    StatusWitnessWal,
    StatusWorker,
)
from flightmode.model.postgres.replaced_dir import ReplacedDir
from flightmode.model.web.entry import OrdersAnswer
from flightmode.store.alert_requests import OwnerFlight


# The API sends only these fields of a `Finding`.
class FindingStatus(ApiAnswer):
    """A problem that affects customers, or puts the next failover at risk."""

    level: str = Field(
        description="`alarm`: customers are affected now, or will be by the next failure. "
        "`warning`: the problem will cause harm later."
    )
    code: str = Field(description="A stable code, which `flightmode explain CODE` describes.")
    what: str
    remedy: str = Field(description="The command to run next.")
    node: str | None = Field(description="The node on which to run `remedy`; null: your own machine.")
    hurts: bool = Field(description="Whether this is evidence that customers are affected now.")
    since_wall_s: float | None = Field(default=None, description="Since when it holds; null: unknown.")
    hurts_at_wall_s: float | None = Field(
        default=None, description="When it will affect customers if nobody acts; null: no date."
    )
    silent_machine: str | None = Field(
        default=None, description="The machine whose silence explains it. `status` prints such findings as one."
    )


_PUBLIC_NAMES: Final[dict[type, str]] = {
    CachedJobRuns: "RunsAnswer",
    DependencyState: "DependencyStatus",
    FirstAidState: "AidAnswer",
    HeartbeatPing: "PingStatus",
    HourlyPeak: "HourStatus",
    JobsAnswer: "JobsAnswer",
    LimitsAnswer: "LimitsAnswer",
    MachineReadings: "ReadingStatus",
    OrdersAnswer: "OrdersAnswer",
    OwnerFlight: "FlightStatus",
    ReplacedDir: "OldDataStatus",
    ReportedReadings: "ReadingsAnswer",
    RestorableSpan: "SpanStatus",
    ServiceLevelPeriod: "StretchStatus",
    Status: "ClusterStatus",
    StatusAppMachine: "AppMachineStatus",
    StatusEntry: "EntryStatus",
    StatusEntryMachine: "EntryMachineStatus",
    StatusNode: "NodeStatus",
    StatusRequest: "RequestStatus",
    StatusTerm: "StateStatus",
    StatusUpgrade: "MajorStatus",
    StatusWitnessWal: "WitnessWalStatus",
    StatusWorker: "WorkerStatus",
}
"""Generated clients rely on these names."""
_NOT_REQUIRED: Final[dict[type, tuple[str, ...]]] = {
    StatusNode: ("only_here", "kept_ahead", "old_data", "has_room_for_copy", "round_trips_ms"),
    StatusAppMachine: ("tasks",),
    Status: ("entry", "app", "major_upgrade", "witness_wal"),
    MachineReadings: ("lacks_landlock",),
    ReportedReadings: ("dates", "app_updates"),
}
"""List each new key here, so that a generated client can still read an older node."""
_PUBLIC_TYPES: Final[dict[tuple[type, str], Any]] = {
    (CachedJobRuns, "runs"): tuple[dict[str, Any], ...],
    (JobsAnswer, "report"): dict[str, Any] | None,
    (LimitsAnswer, "reports"): tuple[dict[str, Any], ...],
    (Status, "findings"): tuple[FindingStatus, ...],
    (ServiceLevelPeriod, "got"): str,
    (ReportedReadings, "dates"): dict[str, Any] | None,
}
"""Where the API promises another type than our readers accept."""


@cache
def describe_answer(kind: Any) -> type[BaseModel]:
    """Return the model that documents an `Endpoint.answer`.  No answer passes through it."""
    found: dict[str, Any] = {}
    if issubclass(kind, BaseModel):
        for name, known in kind.model_fields.items():
            if (public := _describe_type(known.annotation)) != known.annotation:
                found[name] = (public, Field(known.default, description=known.description))
        return create_model(kind.__name__, __base__=kind, __doc__=kind.__doc__, **found) if found else kind
    texts = _read_field_docstrings(kind)
    for each in fields(kind):
        default: Any = ...
        if each.name in _NOT_REQUIRED.get(kind, ()):
            default = each.default if each.default_factory is MISSING else each.default_factory()
        public = _PUBLIC_TYPES.get((kind, each.name)) or _describe_type(each.type)
        found[each.name] = (public, Field(default, description=texts.get(each.name)))
    return create_model(_PUBLIC_NAMES[kind], __doc__=kind.__doc__, **found)


def _describe_type(kind: Any) -> Any:
    if get_origin(kind) is tuple:
        return GenericAlias(tuple, tuple(map(_describe_type, get_args(kind))))
    if isinstance(kind, UnionType):
        return reduce(operator.or_, map(_describe_type, get_args(kind)))
    return describe_answer(kind) if kind in _PUBLIC_NAMES else kind


def _read_field_docstrings(kind: type) -> dict[str, str]:
    """Python keeps them only in the source."""
    texts = {}
    for pair in pairwise(ast.iter_child_nodes(ast.parse(inspect.getsource(kind)).body[0])):
        match pair:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                texts[name] = " ".join(text.split())
    return texts
