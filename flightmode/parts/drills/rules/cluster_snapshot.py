"""All that the rules of drills know of the cluster.  A node's API collects it."""

from dataclasses import dataclass
from typing import Final

from flightmode.health.finding import Finding
from flightmode.model.backups.backup_archive import RehearsalReport
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from flightmode.model.drills.drill import WriterReport

PATH: Final = "/drills/look"


@dataclass(frozen=True, slots=True)
class NodeSnapshot:
    name: str
    heard: bool = True
    silent_s: float | None = 0.0
    """The time since its last write.  None if it has not written since our agent started."""
    version: str | None = ""
    job: str | None = None


@dataclass(frozen=True, slots=True)
class DrillEntrySnapshot:
    name: str
    state: str = "serving"
    """As in /status."""
    in_dns: bool | None = None
    obstacle: str = ""
    """Why its controller can't make the fault."""
    holds_address: bool = False
    is_bypassed: bool = False
    """Whether it is known that customers are sent to other entries."""
    leaves_after_s: float = 0.0
    """How long it must fail before they are."""


@dataclass(frozen=True, slots=True)
class BackupSnapshot:
    late_s: float
    """The highest allowed age of the latest restorable point."""
    newest_wall_s: float | None = None
    problem: str | None = None
    running: bool = False
    rehearsal: RehearsalReport | None = None


@dataclass(frozen=True, slots=True)
class DrillSnapshot:
    """The cluster as one node sees it."""

    node: str
    wall_s: float
    policy: Policy
    state: ClusterState | None = None
    """None if the node has no fresh copy.  Then the other facts about the nodes say nothing."""
    writes: str | None = None
    nodes: tuple[NodeSnapshot, ...] = ()
    findings: tuple[Finding, ...] = ()
    requests: tuple[str, ...] = ()
    """The kinds of the open requests, such as `switchover`."""
    flying: bool = False
    backups: BackupSnapshot | None = None
    """None without [backup]."""
    entries: tuple[DrillEntrySnapshot, ...] = ()
    proxies: tuple[str, ...] = ()
    """The proxies that report."""
    writers: tuple[WriterReport, ...] = ()
    """The reports about the running drill."""
    answered: tuple[str, ...] = ()
    """The people who have acknowledged the running drill's test alarm."""
