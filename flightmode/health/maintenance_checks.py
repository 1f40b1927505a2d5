"""The rules for updates that have waited too long, and for software at its end of life.  Pure."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, date, datetime, time, timedelta
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.errors.limits import PostgresSupportEnds, SystemSupportEnds, UpdatesOverdue
from flightmode.health.expiry_checks import judge_date
from flightmode.health.finding import Finding, Level, warn
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.reported_facts import ReportedFacts
from flightmode.model.postgres.major_upgrade import NEWEST_MAJOR, OLDEST_UPGRADABLE_MAJOR
from flightmode.model.text.describe_pending_updates import REMEDY, describe_pending_update
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.time_units import DAY_S
from flightmode.model.traffic.app_machine_updates import AppMachineUpdates

_OVERDUE_S: Final = 45 * DAY_S
"""An owner who updates once a month, or two weeks late, is never warned."""
_NOTICE_S: Final = 60 * DAY_S
LAST_SUPPORTED_DAYS: Final = {
    "Debian 12": date(2028, 6, 30),
    "Debian 13": date(2030, 6, 30),
    "Ubuntu 24.04": date(2029, 5, 31),
    "Ubuntu 26.04": date(2031, 5, 29),
}
"""The end of the free security updates, which includes Debian's LTS.  Source: the package distro-info-data."""


def check_overdue_updates(facts: ReportedFacts) -> Iterator[Finding]:
    """All machines share one alert, because one command updates them all."""
    for node in _list_readings(facts):
        due = describe_pending_update(node.node, node.reboot, node.stale, node.updates)
        yield from _judge_wait(node.node, due, node.unseen, node.due_since_wall_s, facts.wall_s)
    for app in facts.app_updates:
        due = describe_app_update(app)
        yield from _judge_wait(app.name, due, app.found.unseen, app.due_since_wall_s, facts.wall_s)


def describe_app_update(app: AppMachineUpdates) -> str:
    """Say what an application's machine waits for, if anything.  Its proxy does not look for stale processes."""
    return describe_pending_update(app.name, app.found.reboot, (), app.found.updates)


def _judge_wait(machine: str, due: str, unseen: str, since_s: float | None, wall_s: float) -> Iterator[Finding]:
    if since_s is None or wall_s - since_s < _OVERDUE_S:
        return
    age = humanize_duration(wall_s - since_s)
    if due:
        finding = warn(UpdatesOverdue, f"{due}. It has not been up to date for {age}", remedy=REMEDY)
    else:
        finding = warn(UpdatesOverdue, f"{machine} may have missed updates for {age}: {unseen}")
    yield replace(finding, node=machine, subject="updates", since_wall_s=since_s + _OVERDUE_S)


def check_end_of_life(facts: ReportedFacts) -> Iterator[Finding]:
    """Judge each operating system of the machines, and PostgreSQL."""
    readings = _list_readings(facts)
    system_by_machine = {node.node: node.system for node in readings}
    system_by_machine |= {app.name: app.found.system for app in facts.app_updates}
    for system, last_day in LAST_SUPPORTED_DAYS.items():
        if names := [name for name, its_system in system_by_machine.items() if its_system == system]:
            yield _judge_last_day(SystemSupportEnds, system, f" on {', '.join(names)}", last_day, facts)
    # A silent node still names the version from before an upgrade.
    if major := max((node.postgres_major for node in readings), default=0):
        finding = _judge_last_day(PostgresSupportEnds, f"PostgreSQL {major}", "", find_last_postgres_day(major), facts)
        if finding.level != Level.OK and OLDEST_UPGRADABLE_MAJOR <= major < NEWEST_MAJOR:
            finding = replace(finding, remedy=f"flightmode upgrade --postgres {NEWEST_MAJOR} --plan")
        yield finding


def find_last_postgres_day(major: int) -> date:
    """Return the day of its last minor release: the second Thursday of November, five years after the first."""
    earliest = date(2012 + major, 11, 8)
    thursday = 3
    return earliest + timedelta(days=(thursday - earliest.weekday()) % 7)


def _judge_last_day(
    kind: type[FlightmodeError], software: str, where: str, last_day: date, facts: ReportedFacts
) -> Finding:
    ends_s = datetime.combine(last_day, time(), UTC).timestamp() + DAY_S
    if facts.wall_s < ends_s:
        text = f"{software}{where} reaches its end of life on {last_day}"
    else:
        text = f"{software}{where} reached its end of life on {last_day}, and gets no more security fixes"
    return replace(judge_date(kind, software, ends_s, _NOTICE_S, facts), what=text)


def _list_readings(facts: ReportedFacts) -> list[MachineReadings]:
    """Old readings count too, so that a steward that hangs ends no alert."""
    return [facts.readings[name] for name in facts.machines if name in facts.readings]
