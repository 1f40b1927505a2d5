"""The types that read `records.json.xz` today.  A key names a record in those files, and never changes."""

from flightmode.agent.journal_file import JournalRecord
from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.offline import OfflineBook
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.reported_facts import DatesReport, DependenciesReport
from flightmode.health.weekly_preflight_results import WeekReadiness
from flightmode.model.app.cache import CacheReport
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.jobs import CachedJobRuns, JobsReport
from flightmode.model.app.releases import OrderProgress, ReleasesRecord
from flightmode.model.backups.backup_archive import (
    BackupReport,
    BackupRequest,
    EndMarkerRequest,
    RehearsalReport,
    RehearsalRequest,
    UserArchiveReport,
    WalReport,
)
from flightmode.model.backups.deletion_protection_report import ProtectionReport
from flightmode.model.backups.second_storage import SecondStorageReport
from flightmode.model.backups.staging_copy_record import StagingCopyRecord
from flightmode.model.cluster.audit_log import AuditLogRecord
from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, LeaderChange, RequestOutcome
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.drills.drill import DrillRequest, DrillResultHistory, DrillsRecord, EntryFault, WriterReport
from flightmode.model.monitoring.external_service_probes import NodeProofs
from flightmode.model.monitoring.first_aid import FirstAidReport
from flightmode.model.monitoring.resource_limits import LimitsReport
from flightmode.model.postgres.damaged_pages import PageReport
from flightmode.model.postgres.logical_slots import ConsumersReport, SlotsReport
from flightmode.model.traffic.app_machine_updates import AppUpdatesReport
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import StoredTimeline
from flightmode.model.web.entry import DnsDutyState, DnsProviderTrial, EntryProbes, EntryRequests, SiteCertificate
from flightmode.model.web.floating_address import FloatingRecord
from flightmode.parts.app.deploy.orders.commands import UnseenRollback
from flightmode.parts.app.machines.trusted_digests import KnownDigests
from flightmode.parts.app.project.rules.build_plan import BuildPlan
from flightmode.parts.app.workers.rules.stalls import StallHistory
from flightmode.steward.duty_claims import DutyClaim
from flightmode.store.alert_requests import Acknowledgement, OwnerFlight, ReachTest

STORED_TYPES: dict[str, type] = {
    "Acknowledgement": Acknowledgement,
    "AlertBook": AlertBook,
    "AppUpdatesReport": AppUpdatesReport,
    "AuditLogRecord": AuditLogRecord,
    "BackupReport": BackupReport,
    "BackupRequest": BackupRequest,
    "BuildPlan": BuildPlan,
    "CacheReport": CacheReport,
    "CachedJobRuns": CachedJobRuns,
    "ClusterRequest": ClusterRequest,
    "ClusterState": ClusterState,
    "ConsumersReport": ConsumersReport,
    "DatesReport": DatesReport,
    "DependenciesReport": DependenciesReport,
    "DeployRecord": DeployRecord,
    "DnsDutyState": DnsDutyState,
    "DnsProviderTrial": DnsProviderTrial,
    "DrillRequest": DrillRequest,
    "DrillResultHistory": DrillResultHistory,
    "DrillsRecord": DrillsRecord,
    "DutyClaim": DutyClaim,
    "EndMarkerRequest": EndMarkerRequest,
    "EntryFault": EntryFault,
    "EntryProbes": EntryProbes,
    "EntryRequests": EntryRequests,
    "FirstAidReport": FirstAidReport,
    "FloatingRecord": FloatingRecord,
    "JobsReport": JobsReport,
    "JournalRecord": JournalRecord,
    "KnownDigests": KnownDigests,
    "LeaderChange": LeaderChange,
    "LimitsReport": LimitsReport,
    "MachineReadings": MachineReadings,
    "MemberRecord": MemberRecord,
    "NodeProofs": NodeProofs,
    "OfflineBook": OfflineBook,
    "OrderProgress": OrderProgress,
    "OwnerFlight": OwnerFlight,
    "PageReport": PageReport,
    "ProtectionReport": ProtectionReport,
    "ReachTest": ReachTest,
    "RehearsalReport": RehearsalReport,
    "RehearsalRequest": RehearsalRequest,
    "ReleasesRecord": ReleasesRecord,
    "RequestOutcome": RequestOutcome,
    "RestorableWal": RestorableWal,
    "SecondStorageReport": SecondStorageReport,
    "SiteCertificate": SiteCertificate,
    "SlotsReport": SlotsReport,
    "StagingCopyRecord": StagingCopyRecord,
    "StallHistory": StallHistory,
    "StoredTimeline": StoredTimeline,
    "UnseenRollback": UnseenRollback,
    "UserArchiveReport": UserArchiveReport,
    "WalReport": WalReport,
    "WeekReadiness": WeekReadiness,
    "WriterReport": WriterReport,
}
