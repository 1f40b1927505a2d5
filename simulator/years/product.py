"""The only contact with Flightmode: writes the world as the stewards' reports, and asks the shipped rules."""

import time
from collections import deque
from dataclasses import replace
from datetime import datetime
from typing import Any, Final, cast
from zoneinfo import ZoneInfo

from cryptography import x509

from flightmode.alerts.rules.book import AlertBook, SentMessage, record_acknowledgement, record_sent_message
from flightmode.alerts.rules.messages import AlertMessageKind, EscalationPlan, list_due_messages
from flightmode.alerts.rules.observation import apply_observation, observation_from_status
from flightmode.alerts.rules.reachability import Recipients, last_test_result, update_monthly_tests
from flightmode.alerts.rules.signals import AlertLevel, shorten_delays_for_flight, signals_from_findings
from flightmode.api.routes.alerts import _build_alert_status
from flightmode.backups.rehearsal import RehearsalDuty
from flightmode.backups.rules.reports import summarize_backups
from flightmode.backups.rules.retention import expirable_backup_labels, outdated_backup_labels
from flightmode.backups.rules.schedule import BackupSchedule, due_backup_kind
from flightmode.config.backup import Backup
from flightmode.health import node_checks
from flightmode.health.facts import CustomerEvidence, HealthFacts
from flightmode.health.judge_reports import judge_reports
from flightmode.health.machine_load_history import HOURS, HourlyPeak, MachineReadings
from flightmode.health.preflight import FlightCheck, run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.health.reported_facts import BackupPace, DependencyState, ExpiringToken, ReportedFacts
from flightmode.health.weekly_preflight_results import WeekReadiness, add_check_results, format_weekly_report
from flightmode.model.backups import backup_archive as archive
from flightmode.model.cluster.member import ClusterNode, MemberRecord, NodeKind, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView
from flightmode.model.monitoring import resource_limits as limits
from flightmode.model.monitoring.status import Status, StatusNode
from flightmode.model.postgres.old_data import REHEARSAL_LEAST_FREE, has_room_for_copy, restore_room_bytes
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.model.web import entry
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.parts.entry.certificates.rules import renewal
from flightmode.parts.entry.certificates.rules.findings import check_site_certificate
from flightmode.parts.entry.checks.rules.preflight import EntryPreflightFacts, run_entry_checks
from flightmode.parts.entry.state.rules.site_facts import SiteFacts
from flightmode.pki import CertificateAuthority
from flightmode.process.progress import STALL_S
from simulator.years.facts import PhoneMessage
from simulator.years.plan import DAY_S, HOUR_S, Need, YearsPlan
from simulator.years.world import YearsWorld

_NODES: Final = ("a", "b")
"""The primary and the standby."""
_PEOPLE: Final = ("owner", "deputy")
_POLICY: Final = Policy(tuple(ClusterNode(each, NodeKind.DATABASE, each) for each in _NODES), "a", 15)
_SITE: Final = entry.EntrySite(("shop.test",), (entry.EntryMachine("a", "a", ("192.0.2.1",)),))
_SUBJECT: Final = renewal.build_subject("acme", _SITE.domains)
_AGENT_CHECKS: Final = (check_site_certificate, node_checks.check_disk_space, node_checks.check_certificate_expiry)
_CODES: Final = {
    Need.CERTIFICATES: ("FM666",),
    Need.HTTPS: ("FM752", "FM751"),
    Need.DOMAIN: ("FM993",),
    Need.TOKEN: ("FM994",),
    Need.PASSWORD: ("FM985",),
    Need.KEYS: ("FM981",),
    Need.DISK: ("FM664", "FM665", "FM973"),
    Need.ROOM: ("FM992", "FM214"),
    Need.WAL: ("FM970",),
    Need.BACKUP: ("FM970",),
    Need.PROOF: ("FM971",),
}
"""The pages of the runbook that lead to each need."""


class ShippedReports:
    """The schedules, and the reports that the duties publish."""

    def __init__(self, plan: YearsPlan, world: YearsWorld) -> None:
        self._world, self._table = world, Backup.model_validate(dict(plan.backup))
        self.backup_every_s = self._table.every_hours * HOUR_S
        self.rehearse_every_s = self._table.rehearse_every_days * DAY_S
        self.stall_s = STALL_S
        self._schedule = BackupSchedule(self._table.full_every_days * DAY_S, self.backup_every_s, self._table.keep_full)
        self._rehearsals = RehearsalDuty(cast(Any, None), cast(Any, None), self.rehearse_every_s)
        self._stored_s, self._wal_problem = world.wall_s, cast(str | None, None)
        self._kept = archive.BackupReport("a", world.wall_s)
        self._tried: archive.RehearsalReport | None = None
        self._certificate, self._keys = entry.SiteCertificate(), deque[tuple[int, int]](maxlen=HOURS + 1)
        self.reboot_since_s: float | None = None
        """Since when both nodes need a reboot."""
        self._hours = {each: deque[HourlyPeak](maxlen=HOURS) for each in _NODES}

    def certificate_life_s(self) -> float:
        pem = CertificateAuthority.create("years").issue_node("a", ()).certificate
        ends_s = x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()
        return round((ends_s - time.time()) / DAY_S) * DAY_S

    @property
    def oldest_backup_s(self) -> float:
        return self._kept.backups[0].began_wall_s if self._kept.backups else self._world.wall_s

    def store_wal(self, problem: str | None) -> None:
        """The newest point is always as old as the setting allows."""
        self._wal_problem = problem
        self._stored_s = self._stored_s if problem else self._world.wall_s - self._table.archive_every_s

    def begin_backup_if_due(self) -> bool:
        if kind := due_backup_kind(self._schedule, self._kept.backups, (), self._world.wall_s):
            self._kept = replace(self._kept, running=kind, wall_s=self._world.wall_s)
        return kind is not None

    def end_backup(self, began_s: float, problem: str | None) -> None:
        kind, backups, ended_s = self._kept.running, self._kept.backups, self._stored_s - 60
        if kind is not None and problem is None:
            label = f"{began_s:.0f}F" if kind == "full" else f"{backups[-1].full_backup_label}_{began_s:.0f}I"
            wal = Lsn(int(began_s)), Lsn(int(ended_s))
            backups += (archive.BaseBackup(label, kind, began_s, ended_s, *wal, int(self._world.data.now), 0),)
        self._kept = archive.BackupReport("a", self._world.wall_s, backups, problem=problem)
        if problem is None:
            self._expire_backups()

    def _expire_backups(self) -> None:
        backups, live, passed = self._kept.backups, self._build_branch(), self._tried.passed if self._tried else None
        gone = expirable_backup_labels(backups, live, self._schedule, passed)
        pinned = passed if passed in outdated_backup_labels(backups, live, self._schedule) else None
        self._kept = replace(
            self._kept, backups=tuple(x for x in backups if x.full_backup_label not in gone), pinned=pinned
        )

    def _build_branch(self) -> archive.LineageBranch:
        """The WAL has one byte for each second."""
        return archive.LineageBranch(TimelineHistory(1), until=Lsn(int(self._stored_s)), newest_wall_s=self._stored_s)

    def is_rehearsal_due(self) -> bool:
        return (
            self._rehearsals.is_repeat_due(self._world.wall_s, self._tried) if self._tried else bool(self._kept.backups)
        )

    def has_room_to_rehearse(self) -> bool:
        world = self._world
        return restore_room_bytes(int(world.data.now), REHEARSAL_LEAST_FREE * world.disk_bytes) <= world.free_bytes

    def end_rehearsal(self, began_s: float, problem: str | None) -> None:
        last = self._kept.backups[-1]
        passed = self._tried.passed if problem and self._tried else last.full_backup_label
        self._tried = archive.RehearsalReport(
            "b", began_s, began_s, last.database_bytes, problem=problem, passed=passed
        )
        self._expire_backups()

    def is_renewal_due(self) -> bool:
        return renewal.find_backoff(self._certificate, _SUBJECT, self._world.wall_s) is None

    def end_renewal(self, life_s: float | None) -> None:
        wall_s = self._world.wall_s
        record = renewal.record_attempt(self._certificate, _SUBJECT, wall_s)
        if life_s is None:
            self._certificate = renewal.record_failure(record, "the authority refuses", 0.0, wall_s)
        else:
            new = renewal.IssuedCertificate(f"{int(wall_s):x}", wall_s, wall_s + life_s)
            self._certificate = renewal.record_new_certificate(record, "pem", new, wall_s)

    def measure_machines(self) -> None:
        world = self._world
        self._keys.append((int(world.wall_s), int(world.keys.now)))
        used = world.disk_bytes - world.free_bytes + world.passing_bytes
        for name, size in (("a", used), ("b", used + world.copy_bytes)):
            self._hours[name].append(HourlyPeak(world.wall_s, 0.5, 2**30, int(min(size, world.disk_bytes))))

    def _measure_limits(self) -> list[limits.LimitsReport]:
        world = self._world
        keys = limits.LimitGauge(
            limits.LimitKind.SEQUENCE, "id", "orders.id", int(world.keys.now), int(world.most_keys)
        )
        password = limits.LimitDeadline("role", "The password of role app", world.ends_s[Need.PASSWORD], 14 * DAY_S)
        marks = tuple(self._keys)
        found = limits.LimitMeasurements((replace(keys, hours=marks[-25:], days=marks[::24]),), (password,))
        return [limits.LimitsReport("", world.wall_s, found), *(limits.LimitsReport(x, world.wall_s) for x in _NODES)]

    def _read_reports(self, until_s: float) -> ReportedFacts:
        world, table, live = self._world, self._table, self._build_branch()
        wall_s, lineage = world.wall_s, archive.Lineage((live,))
        stored = archive.WalReport(
            "a", wall_s, "1", live.until, self._stored_s, problem=self._wal_problem, lineage=lineage
        )
        sizes = 4, 2**33, int(world.disk_bytes)
        reboot = "a newer kernel is installed" if self.reboot_since_s else ""
        return ReportedFacts(
            wall_s=wall_s,
            until_wall_s=until_s,
            databases=_NODES,
            machines=_NODES,
            heard=_NODES,
            backups=summarize_backups(stored, self._kept, self._tried, None, (), wall_s),
            pace=BackupPace(table.archive_every_s, table.every_hours, table.rehearse_every_days),
            readings={
                x: MachineReadings(
                    x,
                    wall_s,
                    *sizes,
                    reboot,
                    due_since_wall_s=self.reboot_since_s,
                    hours=tuple(self._hours[x]),
                    connections_max=100,
                )
                for x in _NODES
            },
            limits=self._measure_limits(),
            dependencies=[
                DependencyState("shop", True, "HTTP 200", None, "shop.test", world.ends_s[Need.DOMAIN], "", True)
            ],
            tokens=[ExpiringToken("the token", world.ends_s[Need.TOKEN])],
        )

    def _read_entry(self) -> EntryOverview:
        kept = self._certificate
        heard = LatestEntryReport(
            0.0, entry.EntryReport("a", fingerprint=kept.fingerprint, ends_wall_s=kept.ends_wall_s)
        )
        return EntryOverview(_SITE, self._world.wall_s, entries=(heard,), records_ago_s=0.0, certificate=kept)

    def _read_status(self) -> Status:
        world, members, nodes = self._world, [], []
        ends_s, size = world.ends_s[Need.CERTIFICATES], int(world.disk_bytes)
        for name, run in zip(_NODES, (PostgresRunState.PRIMARY, PostgresRunState.STANDBY), strict=True):
            free = size - self._hours[name][-1].disk_used
            who = name, NodeKind.DATABASE, "", name, 1, run, "1", None, NOWHERE, NOWHERE, None, True, (), True
            member = MemberRecord(*who, None, None, free / size, "", (), certificate_ends_wall_s=ends_s)
            members.append(ObservedMember(member, 1, 0.0))
            has_room = has_room_for_copy(int(world.data.now), free, size)
            nodes.append(
                StatusNode(name, "database", heard=True, certificate_ends_wall_s=ends_s, has_room_for_copy=has_room)
            )
        store = StoreView(True, 0.0, None, 1, 0.0, None, tuple(members))
        evidence = CustomerEvidence(entry=SiteFacts(self._read_entry()))
        facts = HealthFacts("a", 0.0, world.wall_s, _POLICY, store, "a", "", evidence=evidence)
        found = tuple(each for check in _AGENT_CHECKS for each in check(facts))
        customers = "hurt" if any(each.hurts for each in found) else "served"
        return Status(
            "a",
            age_s=0.0,
            store_reachable=True,
            store_age_s=0.0,
            writes="a",
            nodes=tuple(nodes),
            customers=customers,
            findings=found,
        )


class ShippedRules(ShippedReports):
    """What the owner gets: alerts, `status` and `preflight`."""

    def __init__(self, plan: YearsPlan, world: YearsWorld) -> None:
        super().__init__(plan, world)
        self._book, self._calls = AlertBook(), EscalationPlan(_PEOPLE, zone=ZoneInfo(plan.zone))
        self.answered_s: float | None = None
        """When both people answered `people test`.  None: just now."""
        self._week = WeekReadiness()

    def send_alerts(self, lands_s: float) -> list[PhoneMessage]:
        """Run one round of the duty `alerts`.  `lands_s` is 0 unless the owner flies."""
        wall_s, look, sent = self._world.wall_s, observation_from_status(self._read_status()), []
        signals = (*look.signals, *signals_from_findings(judge_reports(self._read_reports(lands_s))))
        look = replace(look, signals=tuple(map(shorten_delays_for_flight, signals)) if lands_s else signals)
        # Looks that are hours apart would each keep a period of their own.
        self._book = apply_observation(replace(self._book, stretches=()), look, wall_s)
        for each in list_due_messages(self._book, replace(self._calls, away=_PEOPLE[: bool(lands_s)]), wall_s):
            is_over, signal = each.kind is AlertMessageKind.CLEARED, each.alert.signal
            self._book = record_sent_message(self._book, each.alert.id, SentMessage(each.person, wall_s, is_over))
            if not is_over:
                needs = tuple(need for need, codes in _CODES.items() if signal.code in codes)
                rings = signal.level is AlertLevel.ALARM
                sent.append(PhoneMessage(wall_s, each.alert.id, needs, rings, f"{signal.code} {signal.cause}"))
        return sent

    def run_monthly_tests(self) -> None:
        """Let the people answer the tests that have rung, and begin the next one if it is due."""
        wall_s = self._world.wall_s
        for alert in self._book.alerts:
            if alert.is_monthly_test and alert.sent:
                self._book = record_acknowledgement(self._book, alert.id, alert.signal.person, wall_s)
        recipients = Recipients(_PEOPLE, {}, self._calls.zone)
        self._book = update_monthly_tests(self._book, recipients, wall_s, is_flying=False)

    def _find_last_answer_s(self, person: str) -> float:
        return last_test_result(self._book, person).answered_wall_s or self.answered_s or self._world.wall_s

    def acknowledge(self, alert: str) -> None:
        self._book = record_acknowledgement(self._book, alert, "owner", self._world.wall_s)

    def list_open_alerts(self) -> list[str]:
        return [each.id for each in self._book.alerts if each.is_open]

    def list_concerns(self) -> tuple[str, ...]:
        """Return why `status` is not green."""
        found = (*(self._read_status().findings or ()), *judge_reports(self._read_reports(0.0)))
        return tuple(each.what for each in found if each.is_concern)

    def list_no_gos(self, until_s: float) -> tuple[str, ...]:
        """Return why `preflight` gives no GO."""
        return tuple(each.evidence for each in self._run_preflight(until_s) if not each.go)

    def add_look_to_week(self, until_s: float) -> None:
        self._week = add_check_results(self._week, self._today, self._run_preflight(until_s), self._world.wall_s)

    def send_weekly_report(self) -> tuple[str, str] | None:
        report = format_weekly_report(self._week, self._today, self._book.week_wall_s)
        self._book = self._book.mark_weekly_mail_sent(self._world.wall_s)
        return report

    @property
    def _today(self) -> str:
        return datetime.fromtimestamp(self._world.wall_s, self._calls.zone).date().isoformat()

    def _run_preflight(self, until_s: float) -> tuple[FlightCheck, ...]:
        told, wall_s = self._read_reports(until_s), self._world.wall_s
        alerts = {
            "heard": True,
            "alerts": [_build_alert_status(self._book, each).model_dump() for each in self._book.alerts],
            "people": [{"who": each, "answered_wall_s": self._find_last_answer_s(each)} for each in _PEOPLE],
        }
        answers = FlightApiAnswers(self._read_status(), alerts, told.backups, None, (), told.limits)
        expected = FlightExpectations({x: x for x in _PEOPLE}, (), told.tokens, deputies=_PEOPLE[1:], pace=told.pace)
        facts = build_flight_facts(answers, expected, wall_s, until_s)
        lines = run_flight_checks(replace(facts, readings=told.readings, dependencies=told.dependencies))
        of_entry = run_entry_checks(EntryPreflightFacts(self._read_entry()), _NODES, until_s)
        return (*lines, *(each for each in of_entry if each.name == "https"))
