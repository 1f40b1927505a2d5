"""Collects what the rules of drills know of the cluster."""

from dataclasses import replace
from typing import Final

from flightmode.alerts.rules.book import AlertBook
from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.backups.rules.restorable import describe_reported_damage
from flightmode.errors import ReachTested
from flightmode.health.facts import SILENT_S, CustomerEvidence
from flightmode.health.finding import Finding
from flightmode.health.reported_facts import BackupPace
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupReport,
    RehearsalReport,
    WalReport,
)
from flightmode.model.cluster.view import View
from flightmode.parts.drills.rules.cluster_snapshot import (
    BackupSnapshot,
    DrillEntrySnapshot,
    DrillSnapshot,
    NodeSnapshot,
)
from flightmode.store import codec, keys
from flightmode.store.alert_requests import ALERTS_DUTY, FLIGHT_REQUEST, OwnerFlight
from flightmode.store.port import StoreSnapshot

_FRESH_S: Final = 3.0
"""The age at which the agent's copy of the cluster's state counts as unknown."""


def build_snapshot(view: View, now_s: float, wall_s: float, evidence: CustomerEvidence) -> DrillSnapshot:
    """Return what the agent and the API know by themselves."""
    status, store = build_cluster_status(view, None, now_s, evidence), view.store
    is_fresh = store.reachable and store.read_s >= 0 and now_s - store.read_s <= _FRESH_S
    reporting = (e for e in evidence.proxies if e.traffic is not None and not e.traffic.leaving)
    return DrillSnapshot(
        node=view.me.name,
        wall_s=wall_s,
        policy=view.policy,
        state=store.state if is_fresh else None,
        writes=status.writes,
        nodes=tuple(NodeSnapshot(e.name, e.heard, e.silent_s, e.version, e.job) for e in status.nodes),
        findings=tuple(
            Finding(each.code, each.level, each.what, each.remedy, each.node, each.hurts) for each in status.findings
        ),
        requests=tuple(each.kind for each in status.requests),
        entries=_snapshot_entries(evidence),
        proxies=tuple(sorted({each.proxy for each in reporting if each.ago_s < SILENT_S})),
    )


def _snapshot_entries(evidence: CustomerEvidence) -> tuple[DrillEntrySnapshot, ...]:
    if evidence.entry is None:
        return ()
    # Imported here, because a cluster without a web entry does not load that part.
    from flightmode.parts.drills.api.entry_snapshot import snapshot_entries

    return tuple(snapshot_entries(evidence))


def add_steward_reports(
    look: DrillSnapshot, taken: StoreSnapshot, cluster: str, drill: str, every_s: float
) -> DrillSnapshot:
    """Add what the stewards have stored.  `every_s` is `backup.archive_every_s`."""
    key = keys.duty_request(cluster, FLIGHT_REQUEST)
    flight = codec.load_from_snapshot(OwnerFlight, taken, key)
    book = codec.load_from_snapshot(AlertBook, taken, keys.duty_report(cluster, ALERTS_DUTY)) or AlertBook()
    return replace(
        look,
        # A record that can't be read may be a flight.
        flying=key in taken.entries and (flight is None or flight.landed_wall_s is None),
        backups=_snapshot_backups(taken, cluster, look.wall_s, every_s) if look.policy.backups else None,
        answered=tuple(
            each.signal.person
            for each in book.alerts
            if each.signal.code == ReachTested.code
            and each.signal.subject.split()[1:2] == [drill]
            and each.acknowledged_by is not None
        ),
    )


def _snapshot_backups(taken: StoreSnapshot, cluster: str, wall_s: float, every_s: float) -> BackupSnapshot:
    stored = codec.load_from_snapshot(WalReport, taken, keys.duty_report(cluster, ARCHIVE_DUTY))
    backups = codec.load_from_snapshot(BackupReport, taken, keys.duty_report(cluster, BACKUP_DUTY))
    problems = (stored and stored.problem, backups and backups.problem, describe_reported_damage(stored, wall_s))
    return BackupSnapshot(
        late_s=BackupPace(every_s).late_s,
        newest_wall_s=None if stored is None else stored.newest_wall_s,
        problem=next((each for each in problems if isinstance(each, str)), None),
        running=backups is not None and backups.running is not None,
        rehearsal=codec.load_from_snapshot(RehearsalReport, taken, keys.duty_report(cluster, REHEARSAL_DUTY)),
    )
