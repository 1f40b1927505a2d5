"""The sections of /status that optional parts fill.  Every node describes them in its OpenAPI document."""

from typing import TypedDict

from pydantic import BaseModel, ConfigDict, Field


class _Section(BaseModel):
    model_config = ConfigDict(frozen=True)


class EntryMachineStatus(_Section):
    """One machine with a web entry."""

    name: str
    state: str = Field(
        description="`serving`; `drained`; `down`: two nodes can't get through; `no application`: "
        "its own fails the health check; `unknown`: a report or a probe is missing."
    )
    in_dns: bool | None = Field(description="Whether DNS has one of its addresses; null: unknown, or not managed.")


class EntryStatus(_Section):
    """The web entries at a glance.  `GET /entry` has the details."""

    domains: tuple[str, ...]
    machines: tuple[EntryMachineStatus, ...]
    maintenance: bool
    certificate_ends_wall_s: float | None = Field(
        description="When the first of the certificates that the entries serve expires."
    )


class WorkerStatus(_Section):
    """One worker on one machine."""

    name: str
    state: str = Field(
        description="`running`; `starting`; `waiting`: it runs once, and not here; `crashing`; "
        "`stopped`; `missing`: the machine has no such unit; `unknown`."
    )
    runs_once: bool | None = Field(description="null: unknown.")


class AppMachineStatus(_Section):
    """One machine of the application."""

    name: str
    known: bool = Field(description="Whether the machine has just reported its application.")
    release: str | None = Field(description="The current release; null: none, or unknown.")
    workers: tuple[WorkerStatus, ...] = Field(description="Empty before the first deploy.")
    local_files: int | None = Field(
        description="How many files in the application's home look like data; null: unknown."
    )


class StatusSections(TypedDict, total=False):
    """Those fields of `ClusterStatus`.  A caller without credentials gets none of them."""

    entry: EntryStatus | None
    app: tuple[AppMachineStatus, ...] | None
