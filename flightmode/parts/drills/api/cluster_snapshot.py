"""Collects what the rules of drills know of the cluster."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.alert import trial_alarm
from flightmode.alert.alert_book import AlertBook
from flightmode.alert.user_requests import DUTY, FLIGHT, OwnerFlight
from flightmode.api.routes.status import build_cluster_status
from flightmode.backup.wal_gaps import describe_reported_damage
from flightmode.health.customer_evidence import SILENT_S, CustomerEvidence
from flightmode.health.finding import Finding, Level
from flightmode.model.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupReport,
    RehearsalReport,
    WalReport,
)
from flightmode.model.view import View
from flightmode.parts.drills.rules.cluster_snapshot import (
    BackupSnapshot,
    DrillEntrySnapshot,
    DrillSnapshot,
    NodeSnapshot,
)
from flightmode.parts.entry.api.status import entry_status
from flightmode.parts.entry.rules.floating_drain_progress import floating_address_holder
from flightmode.parts.entry.rules.site_facts import EntryMachineFacts, SiteFacts, site_facts_of
from flightmode.store import codec, keys
from flightmode.store.port import StoreSnapshot

_LATE_S: Final = 600.0
_FRESH_S: Final = 3.0
"""The age at which the agent's copy of the cluster's state counts as unknown."""
_CHANGE_S: Final = 12.0
"""What a slow DNS provider needs for each further record."""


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
            Finding(Level(each.level), each.code, each.what, each.remedy, each.node, each.hurts)
            for each in status.findings
        ),
        requests=tuple(each.kind for each in status.requests),
        entries=() if (site := site_facts_of(evidence)) is None else tuple(_snapshot_entries(site)),
        proxies=tuple(sorted({each.proxy for each in reporting if each.ago_s < SILENT_S})),
    )


def _snapshot_entries(site: SiteFacts) -> Iterator[DrillEntrySnapshot]:
    for each, machine in zip(entry_status(site).machines, site.machines, strict=True):
        report = site.reports.get(each.name)
        obstacle = "" if report is None else report.fault_obstacle
        if obstacle is None:
            obstacle = "its entry runs an older release"
        holds = site.seen.floating.holder == each.name
        is_bypassed, after_s = (_is_entry_bypassed(site, machine), _traffic_shift_delay_s(site, machine))
        yield DrillEntrySnapshot(each.name, each.state, each.in_dns, obstacle, holds, is_bypassed, after_s)


def _traffic_shift_delay_s(site: SiteFacts, machine: EntryMachineFacts) -> float:
    own = site.seen.site
    if own.floating is not None:
        return own.floating.after_s
    return own.after_s + _CHANGE_S * (len(own.domains) * len(machine.addresses) - 1)


def _is_entry_bypassed(site: SiteFacts, machine: EntryMachineFacts) -> bool:
    floating = site.seen.site.floating
    if floating is None:
        return machine.in_dns is False
    if floating.is_anycast:
        return machine.last is not None and machine.last.report.announces is False
    return floating_address_holder(site.seen) not in ("", machine.name)


def add_steward_reports(
    look: DrillSnapshot, taken: StoreSnapshot, cluster: str, drill: str, every_s: float
) -> DrillSnapshot:
    """Add what the stewards have stored.  `every_s` is `backup.archive_every_s`."""
    key = keys.duty_request(cluster, FLIGHT)
    flight = codec.load_from_snapshot(OwnerFlight, taken, key)
    book = codec.load_from_snapshot(AlertBook, taken, keys.duty_report(cluster, DUTY)) or AlertBook()
    return replace(
        look,
        # A record that can't be read may be a flight.
        flying=key in taken.entries and (flight is None or flight.landed_wall_s is None),
        backups=_snapshot_backups(taken, cluster, look.wall_s, every_s) if look.policy.backups else None,
        answered=tuple(
            each.signal.person
            for each in book.alerts
            if each.signal.code == trial_alarm.CODE
            and each.signal.subject.split()[1:2] == [drill]
            and each.acknowledged_by is not None
        ),
    )


def _snapshot_backups(taken: StoreSnapshot, cluster: str, wall_s: float, every_s: float) -> BackupSnapshot:
    stored = codec.load_from_snapshot(WalReport, taken, keys.duty_report(cluster, ARCHIVE_DUTY))
    kept = codec.load_from_snapshot(BackupReport, taken, keys.duty_report(cluster, BACKUP_DUTY))
    problems = (stored and stored.problem, kept and kept.problem, describe_reported_damage(stored, wall_s))
    return BackupSnapshot(
        late_s=_LATE_S + 3 * every_s,
        newest_wall_s=None if stored is None else stored.newest_wall_s,
        problem=next((each for each in problems if isinstance(each, str)), None),
        running=kept is not None and kept.running is not None,
        rehearsal=codec.load_from_snapshot(RehearsalReport, taken, keys.duty_report(cluster, REHEARSAL_DUTY)),
    )
