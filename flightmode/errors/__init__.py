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
"""

from importlib import import_module

from flightmode.errors.agent import AgentError, DutyLost, StandbyIncomplete
from flightmode.errors.app import (
    AppChangeFailed,
    AppProgramMissing,
    AppSecretsWrong,
    DjangoSettingsMissing,
    ProjectUnclear,
)
from flightmode.errors.backup import (
    ArchiveError,
    ArchiveRefused,
    ArchiveTaken,
    ArchiveUnreachable,
    BackupCutShort,
    ChangesIncomplete,
    ClusterUnclear,
    FailedAfterRestore,
    MomentUnclear,
    MomentUnreachable,
    NoBackups,
    NoSuchTransaction,
    StoredFileDamaged,
    StoredFileDiffers,
    UndoBlocked,
    UndoRefused,
    WitnessWalUnavailable,
)
from flightmode.errors.base import FlightmodeError, read_code
from flightmode.errors.cli_and_api import (
    AgentUnavailable,
    CheckFailed,
    InterfaceError,
    NodeUnnamed,
    NodeUnreachable,
    NotAllowed,
    NotConfirmed,
    NotNeeded,
    PortTaken,
    ProgramMissing,
    RehearsalFailed,
    ReplayDiffers,
    RequestOpen,
    RequestRefused,
    RequestUnfinished,
    RequestUnknown,
    RequestWrong,
    UnexpectedError,
    WrongAnswer,
)
from flightmode.errors.config import (
    CertificateInvalid,
    ConfigError,
    ConfigInvalid,
    ConfigMissing,
    DirectoryUnwritable,
    FileMissing,
    FilesAlreadyExist,
    FileUnsafe,
)
from flightmode.errors.dashboard_and_bundle import BundleUnsafe, StatusPageNotPushed
from flightmode.errors.databases import (
    DatabaseNotMade,
    DirectoryOutdated,
    ExtensionMissing,
    OldSecretWorks,
    PasswordChangeOpen,
    PasswordNotChanged,
)
from flightmode.errors.deploy import (
    BuildFailed,
    ChangeUnsettled,
    ChunksMissing,
    CiSecretInvalid,
    CiSecretNotInstalled,
    CiSecretNotRevoked,
    DeployBusy,
    DeployOutcomeUnknown,
    DeployUnfinished,
    FrontendFailed,
    ImageBuildFailed,
    ImageUnavailable,
    LockStale,
    MachineLeftOut,
    MigrationFailed,
    NoEarlierRelease,
    ProjectUnfit,
    PythonUnfit,
    ReleaseMisconfigured,
    ReleaseUnhealthy,
    UploadRefused,
)
from flightmode.errors.disaster_drill import DisasterDrillFailed, DrillCopyNotRemoved, NotASpare
from flightmode.errors.drill import DrillRefused
from flightmode.errors.drill_outcomes import (
    DrillInProgress,
    DrillOutcomeUnknown,
    DrillProvedNothing,
    DrillSkipped,
    DrillWentWrong,
)
from flightmode.errors.entry import (
    AcmeError,
    DnsChanged,
    DnsError,
    DnsRefused,
    DnsSettingsInvalid,
    DrainRefused,
    EntryError,
    EntryFilesUnusable,
    EntryFileWrong,
    EntryRequestChanged,
    EntryUnfinished,
    HaproxyRefuses,
    HaproxySilent,
    HookFailed,
    NoEntry,
    OrderFailed,
    SiteCertificateInvalid,
)
from flightmode.errors.fault import FaultRefused, FaultUnknown
from flightmode.errors.fence import FenceError, FenceRefused, FenceUnreachable
from flightmode.errors.imports import (
    CopyDiffers,
    ExportFailed,
    ImportFailed,
    ImportOpen,
    ImportRefused,
    NotFollowing,
    SourceNotCleaned,
    SourceUnreachable,
)
from flightmode.errors.incident import NoIncident, ReportUnwritable
from flightmode.errors.jobs import JobCutOff, JobFailed, JobMissed, JobsUnknown
from flightmode.errors.limits import (
    ExpiresSoon,
    InodesRunOut,
    KeysRunOut,
    LimitsUnknown,
    MultixactsRunOut,
    SlotHoldsWal,
    TemporaryFilesGrow,
    VacuumHeldBack,
    VacuumOff,
    XidsRunOut,
)
from flightmode.errors.major_upgrade_command import MajorGivenUp, MajorRefused, MajorRehearsalFailed, MajorUnfinished
from flightmode.errors.major_upgrade_node import BeforeUpgrade, StandbyDiffers, UpgradeBlocked, UpgradeFailed
from flightmode.errors.node_reports import NodeProblem, NodeWarning
from flightmode.errors.notify import (
    AddressWrong,
    AgentsSilent,
    BackupsDamaged,
    BackupsLate,
    BackupsNotSetUp,
    BackupsUnsound,
    ButtonBroken,
    DiskFillsSoon,
    FailoverWorked,
    FirstAidFailed,
    FirstAidGiven,
    FirstAidUnknown,
    HeartbeatLost,
    NotDelivered,
    NotifyError,
    PagesDamaged,
    PersonUnreached,
    ReachTested,
    SecondStorageStale,
    ServiceSilent,
    StewardSilent,
)
from flightmode.errors.postgres import (
    AgentOutdated,
    DataDirModeUnsafe,
    DataDirNotEmpty,
    DataUnreadable,
    DiskSilent,
    NoRoomForCopy,
    NotAdoptable,
    PostgresCommandFailed,
    PostgresError,
    PostgresPortTaken,
    ServerConnectTimeout,
    ServerRefusedConnection,
    ServerSilent,
    SettingsRefused,
    SourceNotReady,
    SyncNamesUnproven,
)
from flightmode.errors.provision import (
    BundleMissing,
    ClusterTooOld,
    HostKeyChanged,
    HostRefused,
    HostUnfit,
    HostUnreachable,
    KeyUnusable,
    ProvisionError,
    StepFailed,
    SudoRefused,
    WheelRefused,
)
from flightmode.errors.proxy import ProxyError, ProxySettingsWrong, SocketDirUnusable, TakeOverFailed
from flightmode.errors.record import RecordUnavailable, RecordUnwritable
from flightmode.errors.run_and_logs import CommandCutOff, CommandNotStarted, LogsIncomplete, NoMachineToRunOn
from flightmode.errors.staging_site import StagingCopyUnusable, StagingSiteUnreachable
from flightmode.errors.store import RecordUnreadable, StoreError, StoreReadOnly, StoreRefused, StoreUnknown

__all__ = [
    "AcmeError",
    "AddressWrong",
    "AgentError",
    "AgentOutdated",
    "AgentUnavailable",
    "AgentsSilent",
    "AppChangeFailed",
    "AppProgramMissing",
    "AppSecretsWrong",
    "ArchiveError",
    "ArchiveRefused",
    "ArchiveTaken",
    "ArchiveUnreachable",
    "BackupCutShort",
    "BackupsDamaged",
    "BackupsLate",
    "BackupsNotSetUp",
    "BackupsUnsound",
    "BeforeUpgrade",
    "BuildFailed",
    "BundleMissing",
    "BundleUnsafe",
    "ButtonBroken",
    "CertificateInvalid",
    "ChangeUnsettled",
    "ChangesIncomplete",
    "CheckFailed",
    "ChunksMissing",
    "CiSecretInvalid",
    "CiSecretNotInstalled",
    "CiSecretNotRevoked",
    "ClusterTooOld",
    "ClusterUnclear",
    "CommandCutOff",
    "CommandNotStarted",
    "ConfigError",
    "ConfigInvalid",
    "ConfigMissing",
    "CopyDiffers",
    "DataDirModeUnsafe",
    "DataDirNotEmpty",
    "DataUnreadable",
    "DatabaseNotMade",
    "DeployBusy",
    "DeployOutcomeUnknown",
    "DeployUnfinished",
    "DirectoryOutdated",
    "DirectoryUnwritable",
    "DisasterDrillFailed",
    "DiskFillsSoon",
    "DiskSilent",
    "DjangoSettingsMissing",
    "DnsChanged",
    "DnsError",
    "DnsRefused",
    "DnsSettingsInvalid",
    "DrainRefused",
    "DrillCopyNotRemoved",
    "DrillInProgress",
    "DrillOutcomeUnknown",
    "DrillProvedNothing",
    "DrillRefused",
    "DrillSkipped",
    "DrillWentWrong",
    "DutyLost",
    "EntryError",
    "EntryFileWrong",
    "EntryFilesUnusable",
    "EntryRequestChanged",
    "EntryUnfinished",
    "ExpiresSoon",
    "ExportFailed",
    "ExtensionMissing",
    "FailedAfterRestore",
    "FailoverWorked",
    "FaultRefused",
    "FaultUnknown",
    "FenceError",
    "FenceRefused",
    "FenceUnreachable",
    "FileMissing",
    "FileUnsafe",
    "FilesAlreadyExist",
    "FirstAidFailed",
    "FirstAidGiven",
    "FirstAidUnknown",
    "FlightmodeError",
    "FrontendFailed",
    "HaproxyRefuses",
    "HaproxySilent",
    "HeartbeatLost",
    "HookFailed",
    "HostKeyChanged",
    "HostRefused",
    "HostUnfit",
    "HostUnreachable",
    "ImageBuildFailed",
    "ImageUnavailable",
    "ImportFailed",
    "ImportOpen",
    "ImportRefused",
    "InodesRunOut",
    "InterfaceError",
    "JobCutOff",
    "JobFailed",
    "JobMissed",
    "JobsUnknown",
    "KeyUnusable",
    "KeysRunOut",
    "LimitsUnknown",
    "LockStale",
    "LogsIncomplete",
    "MachineLeftOut",
    "MajorGivenUp",
    "MajorRefused",
    "MajorRehearsalFailed",
    "MajorUnfinished",
    "MigrationFailed",
    "MomentUnclear",
    "MomentUnreachable",
    "MultixactsRunOut",
    "NoBackups",
    "NoEarlierRelease",
    "NoEntry",
    "NoIncident",
    "NoMachineToRunOn",
    "NoRoomForCopy",
    "NoSuchTransaction",
    "NodeProblem",
    "NodeUnnamed",
    "NodeUnreachable",
    "NodeWarning",
    "NotASpare",
    "NotAdoptable",
    "NotAllowed",
    "NotConfirmed",
    "NotDelivered",
    "NotFollowing",
    "NotNeeded",
    "NotifyError",
    "OldSecretWorks",
    "OrderFailed",
    "PagesDamaged",
    "PasswordChangeOpen",
    "PasswordNotChanged",
    "PersonUnreached",
    "PortTaken",
    "PostgresCommandFailed",
    "PostgresError",
    "PostgresPortTaken",
    "ProgramMissing",
    "ProjectUnclear",
    "ProjectUnfit",
    "ProvisionError",
    "ProxyError",
    "ProxySettingsWrong",
    "PythonUnfit",
    "ReachTested",
    "RecordUnavailable",
    "RecordUnreadable",
    "RecordUnwritable",
    "RehearsalFailed",
    "ReleaseMisconfigured",
    "ReleaseUnhealthy",
    "ReplayDiffers",
    "ReportUnwritable",
    "RequestOpen",
    "RequestRefused",
    "RequestUnfinished",
    "RequestUnknown",
    "RequestWrong",
    "SecondStorageStale",
    "ServerConnectTimeout",
    "ServerRefusedConnection",
    "ServerSilent",
    "ServiceSilent",
    "SettingsRefused",
    "SiteCertificateInvalid",
    "SlotHoldsWal",
    "SocketDirUnusable",
    "SourceNotCleaned",
    "SourceNotReady",
    "SourceUnreachable",
    "StagingCopyUnusable",
    "StagingSiteUnreachable",
    "StandbyDiffers",
    "StandbyIncomplete",
    "StatusPageNotPushed",
    "StepFailed",
    "StewardSilent",
    "StoreError",
    "StoreReadOnly",
    "StoreRefused",
    "StoreUnknown",
    "StoredFileDamaged",
    "StoredFileDiffers",
    "SudoRefused",
    "SyncNamesUnproven",
    "TakeOverFailed",
    "TemporaryFilesGrow",
    "UndoBlocked",
    "UndoRefused",
    "UnexpectedError",
    "UpgradeBlocked",
    "UpgradeFailed",
    "UploadRefused",
    "VacuumHeldBack",
    "VacuumOff",
    "WheelRefused",
    "WitnessWalUnavailable",
    "WrongAnswer",
    "XidsRunOut",
    "all_error_classes",
    "error_from_code",
    "find_error_class",
    "hint_for_message",
]


_MORE_MODULES = (
    "flightmode.health.finding_codes",
    "flightmode.health.external_service_checks",
    "flightmode.health.entry_finding_codes",
    "flightmode.health.release_finding_codes",
    "flightmode.health.worker_finding_codes",
    "flightmode.health.cache_finding_codes",
    "flightmode.agent.job_runner",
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
