"""The orders that change the application, their outcomes, and the API's paths for them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.release_watch import ReleaseWatch, ReturnWatch

PATH: Final = "/releases"
ORDERS_PATH: Final = f"{PATH}/orders"
ARCHIVES_PATH: Final = f"{PATH}/archives"
SETTINGS_PATH: Final = f"{PATH}/settings"
WANTED_PATH: Final = f"{PATH}/wanted"
ARCHIVES_DIR: Final = "release-archives"
"""Below a database node's state directory.  Each uploaded archive is named by its SHA-256."""
CHUNK_BYTES: Final = 256 * 1024
"""The largest part of an upload.  A whole request must reach the API within five seconds."""
LARGEST_ARCHIVE_BYTES: Final = 200 * 10**6
"""What the relay carries to a runner, and back in Base64."""
LARGEST_DISK_RESERVE_BYTES: Final = 10 * 10**9
"""An upload and an image leave a share of the disk to the database, but never more than this."""
DUTY: Final = "releases"
CHECKS_DUTY: Final = "release-checks"
KEPT_OUTCOMES: Final = 10
WEB_SERVER: Final = "web"
"""Stands for the web server in `ReleaseOrder.process`."""
ALL_PROCESSES: Final = "all"
"""Stands for the web server and all workers, which then share one drain and one check."""
RELEASE_SETTINGS: Final = (
    "build",
    "migrate",
    "lock_timeout_s",
    "start_s",
    "stop_s",
    "static",
    "health_path",
    "check_path",
    "python_mirror",
)
"""The keys of [app] that the owner's order may carry, so that an edit counts without `provision`."""
PACKING_SETTINGS: Final = ("build", "migrate", "database", "python_packages", "frontend", "command", "image")
"""The keys of [app] that packing a release reads.  CI gets them from `SETTINGS_PATH`."""


class OrderKind(StrEnum):
    """What an order does."""

    DEPLOY = "deploy"
    ROLLBACK = "rollback"
    RESTART = "restart"
    """Restart one process on every machine, one machine at a time."""
    CATCH_UP = "catch-up"
    """Give the wanted release to the machines that lack it.  Only a steward orders it."""
    TRIAL = "trial"
    """Take one machine back, and the others only if its customers do better.  Only a steward orders it."""


@dataclass(frozen=True, slots=True)
class OwnerFiles:
    """What the owner's computer would install, so that a deploy can warn of edits that lack a `provision`."""

    digests: Mapping[str, str] = field(default_factory=dict)
    """The SHA-256 of the environment and of each unit, by its path on the machines."""
    password_changes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class OrderRequest:
    """What a caller asks for."""

    id: str
    """The caller chooses it, so that a repeated request makes no second order."""
    kind: OrderKind
    release: str = ""
    """For a rollback it may be empty.  The conductor then fills it in before it changes anything."""
    digest: str = ""
    """The SHA-256 of a deploy's archive."""
    process: str = ""
    """For a restart: `WEB_SERVER`, `worker-NAME`, or `ALL_PROCESSES`."""
    without: tuple[str, ...] = ()
    stops_at_findings: bool = False
    """Whether a definite finding that the running release lacks stops the deploy."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Values for `RELEASE_SETTINGS`.  None stands for a key that is not set."""
    owner_files: OwnerFiles | None = None
    during_flight: bool = False
    reason: str = ""
    """What a steward has seen."""
    gives_up: bool = False
    """Whether a rollback only gives up a deploy or a restart.  Without `release`, it goes to the wanted one."""
    pauses: bool = False
    """Whether visitors get the maintenance page while a deploy migrates and switches."""
    is_chosen: bool = False
    """Whether a rollback's `release` may be any that the machines keep.  Otherwise it must be the previous one."""


@dataclass(frozen=True, slots=True)
class OrderSubmission(OrderRequest):
    """The body at `ORDERS_PATH`."""

    holders: tuple[str, ...] = ()
    """The nodes that have taken a deploy's upload."""


@dataclass(frozen=True, slots=True)
class ReleaseOrder:
    """A request that the cluster has accepted."""

    request: OrderRequest
    by: str
    wall_s: float
    holders: tuple[str, ...] = ()
    """The nodes that have a deploy's archive."""
    starts: int = 0
    """How many conductors have begun with it."""
    node: str = ""
    """Where the last of them runs."""
    has_begun: bool = False
    """Whether the record of the deploys has had this deploy as its target."""
    previous: str = ""
    """The wanted release at that time."""


@dataclass(frozen=True, slots=True)
class DeployResult:
    """Every machine was seen to serve."""

    machines: tuple[str, ...]
    release: str = ""
    previous: str = ""
    restarted: tuple[str, ...] = ()
    has_migrated: bool = False
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class OrderError:
    """A FlightmodeError, which the command that watches raises again."""

    code: str
    message: str
    hint: str = ""


@dataclass(frozen=True, slots=True)
class OrderOutcome:
    """How an order has ended.  It has either a result or an error."""

    order: ReleaseOrder
    wall_s: float
    result: DeployResult | None = None
    error: OrderError | None = None
    seen: str = ""
    """What customers got, if that has decided anything."""


@dataclass(frozen=True, slots=True)
class CatchUpAttempts:
    """The catch-ups that were ordered for one reason, which has lasted since."""

    reason: str
    count: int


@dataclass(frozen=True, slots=True)
class ReleasesRecord:
    """The signed record in etcd."""

    order: ReleaseOrder | None = None
    """The open order.  There is at most one."""
    deploys: DeployRecord | None = None
    """Its `good` is the wanted release.  None until a conductor has read the machines."""
    layers: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The keys of each kept image's layers.  The machines have those, so nobody uploads them again."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Those of the last deploy that has succeeded.  A machine that catches up builds with them."""
    outcomes: tuple[OrderOutcome, ...] = ()
    """Oldest first."""
    watch: ReleaseWatch | None = None
    deployed: str | None = None
    """The release of the last deploy.  If another one is wanted, a rollback has reached that.  None: unknown."""
    catch_up: CatchUpAttempts | None = None
    provisioned: Mapping[str, Any] = field(default_factory=dict)
    """What `provision` had installed when `settings` were stored, for the keys that a later one overrules."""
    return_watch: ReturnWatch | None = None
    """It counts only while its previous release is the wanted one."""


@dataclass(frozen=True, slots=True)
class ProgressLine:
    """One line for the command that watches."""

    text: str
    is_caution: bool = False


@dataclass(frozen=True, slots=True)
class OrderProgress:
    """What an order has reported so far.  Lines are only added."""

    order_id: str = ""
    lines: tuple[ProgressLine, ...] = ()


@dataclass(frozen=True, slots=True)
class ReleasesOverview:
    """The answer at `PATH`."""

    wall_s: float
    record: ReleasesRecord = field(default_factory=ReleasesRecord)
    progress: OrderProgress = field(default_factory=OrderProgress)
