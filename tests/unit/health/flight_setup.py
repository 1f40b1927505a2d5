"""The setup that `test_flight.py` shares with other tests."""

from dataclasses import replace

from flightmode.backups.rules.reports import summarize_backups
from flightmode.health.machine_load_history import HourlyPeak, MachineReadings, add_load_sample
from flightmode.health.preflight import FlightCheck, FlightFacts, run_flight_checks
from flightmode.health.reported_facts import DependencyState
from flightmode.model.monitoring.resource_limits import LimitsReport
from flightmode.model.text.time_units import DAY_S, HOUR_S

NOW = 100 * DAY_S
GIB = 1 << 30


def busy(node: str, *, cores: float = 1.0, grows: int = 0, **changes: object) -> MachineReadings:
    readings = MachineReadings(node, NOW, 2, 4 * GIB, disk_size=100 * GIB, connections_max=97)
    for hour in range(48, 0, -1):
        used = 50 * GIB + (48 - hour) * grows
        clients = 60 if hour == 20 else 10
        readings = add_load_sample(readings, HourlyPeak(NOW - hour * HOUR_S, cores, 2 * GIB, used, clients))
    return replace(readings, **changes)  # type: ignore[arg-type]


def measured(**changed: MachineReadings) -> dict[str, MachineReadings]:
    return {name: busy(name) for name in ("ams", "fra", "wit")} | changed


def stored(newest_s: float | None, rehearsed_s: float | None, **more: object) -> dict[str, object]:
    times = {"wall_s": NOW, "newest_wall_s": newest_s, "rehearsed_wall_s": rehearsed_s}
    protection = {"destroyable": "unknown", "destroyable_reason": "the key has not been tried yet"}
    return summarize_backups(None, None, None, None, (), NOW) | protection | times | more


PAYMENTS = DependencyState("payments", True, "HTTP 200", domain_problem="")
GOOD = FlightFacts(
    wall_s=NOW,
    until_wall_s=NOW + 2 * DAY_S,
    headline="all is well",
    lacks=(),
    primary="ams",
    standbys=("fra",),
    last_failover_wall_s=NOW - 9 * DAY_S,
    alarms=(),
    backups=stored(NOW - 40, NOW - 3 * DAY_S),
    readings=measured(),
    databases=("ams", "fra"),
    machines=("ams", "fra", "wit"),
    certificates_end_wall_s=NOW + 400 * DAY_S,
    answered={"jo": NOW - DAY_S, "anna": NOW - DAY_S},
    dependencies=(PAYMENTS,),
    deputies=("anna",),
    customers="served",
    heard=("ams", "fra", "wit"),
    limits=[LimitsReport(each, NOW) for each in ("", "ams", "fra", "wit")],
)


def against(facts: FlightFacts) -> list[FlightCheck]:
    return [each for each in run_flight_checks(facts) if not each.go]
