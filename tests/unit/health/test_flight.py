"""`preflight` says GO only if every fact is known, and gives the right reason for a NO-GO."""

from dataclasses import replace

import pytest

from flightmode.health.finding import Finding
from flightmode.health.flight_advice import advise_on_secret_access
from flightmode.health.machine_load_history import HourlyPeak, MachineReadings, add_load_sample
from flightmode.health.preflight import (
    pending_until_wall_s,
    run_flight_checks,
    show_findings,
)
from flightmode.health.reported_facts import DependencyState, ExpiringToken
from flightmode.model.text.time_units import DAY_S, HOUR_S
from tests.unit.health.flight_setup import GIB, GOOD, NOW, PAYMENTS, against, busy, measured, stored


def test_a_cluster_in_order_may_fly() -> None:
    assert against(GOOD) == []
    names = {each.name for each in run_flight_checks(GOOD)}
    assert len(names) == 13


def test_a_token_that_lasts_or_never_ends_is_no_reason_to_stay() -> None:
    tokens = (ExpiringToken("the key", NOW + 9 * DAY_S), ExpiringToken("the token", None))
    facts = replace(GOOD, tokens=tokens)
    assert against(facts) == []
    told = [each.evidence for each in run_flight_checks(facts) if each.name == "tokens"]
    assert told == ["the key expires in 9 days", "the token never expires"]


@pytest.mark.parametrize(
    ("changes", "name", "says"),
    [
        ({"lacks": (Finding("FM654", what="the standby is away"),)}, "cluster", "standby is away"),
        ({"last_failover_wall_s": NOW - HOUR_S}, "calm", "60 min ago"),
        ({"alarms": ("FM902",)}, "calm", "FM902"),
        ({"alarms": None}, "calm", "can't be read"),
        ({"readings": measured(fra=replace(busy("fra"), cores=1))}, "capacity", "100% of the CPU"),
        ({"readings": measured(fra=busy("fra", disk_size=50 * GIB))}, "capacity", "would not fit"),
        ({"readings": measured(fra=busy("fra", connections_max=65))}, "capacity", "have 70 incl"),
        (
            {"readings": measured(fra=busy("fra", connections_max=0))},
            "capacity",
            "has not reported how",
        ),
        ({"backups": None}, "backup", "the backups is unknown"),
        ({"pace": None}, "backup", "no backup"),
        ({"backups": stored(NOW - 600, NOW)}, "backup", "10 min old"),
        ({"backups": stored(NOW, NOW, damage="damaged pages")}, "backup", "damaged pages"),
        (
            {"backups": stored(NOW, NOW, wal_damage="has disappeared")},
            "backup",
            "has disappeared",
        ),
        ({"backups": stored(NOW, None)}, "rehearsal", "rehearsed yet"),
        ({"backups": stored(NOW, NOW - 9 * DAY_S)}, "rehearsal", "9 days ago"),
        ({"backups": stored(NOW, NOW, rehearsal_problem="disk full")}, "rehearsal", "disk full"),
        (
            {"readings": measured(ams=busy("ams", grows=GIB // 2))},
            "disk",
            "ams will be full in",
        ),
        ({"certificates_end_wall_s": NOW + DAY_S}, "certificates", "expires in 24 h"),
        ({"app_certificates": {"web": NOW + DAY_S}}, "certificates", "web's proxy expires in 24 h"),
        ({"tokens": (ExpiringToken("the key", NOW + DAY_S),)}, "tokens", "the key expires in 24 h"),
        ({"tokens": (ExpiringToken("the key", NOW - DAY_S),)}, "tokens", "the key has expired"),
        (
            {"tokens": (ExpiringToken("the key", None, "nobody said"),)},
            "tokens",
            "the key expires: nobo",
        ),
        ({"answered": {"jo": NOW, "anna": None}}, "people", "anna has never"),
        ({"answered": {"jo": NOW}}, "people", "no deputy"),
        ({"deputies": ()}, "people", "nobody is marked as deputy"),
        ({"unreached": {"anna": "HTTP 401"}}, "people", "anna can't be reached: HTTP 401"),
        ({"answered": {}}, "people", "nobody gets alerts"),
        (
            {"readings": measured(ams=busy("ams", updates=3))},
            "updates",
            "ams is missing 3",
        ),
        (
            {"readings": measured(fra=busy("fra", reboot="linux-image"))},
            "updates",
            "linux-image",
        ),
        ({"readings": measured(wit=busy("wit", unseen="no lists"))}, "updates", "wit needs: no"),
        (
            {"dependencies": (DependencyState("mail", False, "refused"),)},
            "dependencies",
            "mail: refused",
        ),
        (
            {"dependencies": (replace(PAYMENTS, certificate_ends_wall_s=NOW + DAY_S),)},
            "dependencies",
            "certificate of payments expires in 24 h",
        ),
        (
            {"dependencies": (replace(PAYMENTS, domain="pay.example", domain_ends_wall_s=NOW + DAY_S),)},
            "dependencies",
            "domain pay.example of payments expires in 24 h",
        ),
        (
            {"dependencies": (replace(PAYMENTS, domain_ends_wall_s=NOW - DAY_S),)},
            "dependencies",
            "has expired",
        ),
        (
            {"dependencies": (replace(PAYMENTS, domain_problem="its registry is silent"),)},
            "dependencies",
            "its registry is silent",
        ),
        (
            {"dependencies": (DependencyState("old", True, "ok"),)},
            "dependencies",
            "not been looked up",
        ),
    ],
)
def test_each_defect_is_a_no_go_for_its_reason(changes: dict[str, object], name: str, says: str) -> None:
    found = against(replace(GOOD, **changes))  # type: ignore[arg-type]
    assert [each.name for each in found] == [name]
    assert says in found[0].evidence
    assert found[0].remedy


def test_one_security_update_is_counted_in_the_singular() -> None:
    (found,) = against(replace(GOOD, readings=measured(ams=busy("ams", updates=1))))
    assert found.evidence == "ams is missing 1 security update"


def test_a_restart_after_an_update_is_due_before_a_flight() -> None:
    stale = replace(busy("ams"), stale=("flightmode-fence.service",))
    (found,) = against(replace(GOOD, readings=measured(ams=stale)))
    assert found.evidence == "ams needs a restart after an update: PostgreSQL"
    assert found.remedy == "flightmode upgrade --system"


def test_a_machine_that_is_not_measured_is_no_pass() -> None:
    found = against(replace(GOOD, readings={}))
    assert {each.name for each in found} == {"capacity", "disk", "updates"}


def test_a_disk_that_was_measured_for_an_hour_is_no_pass() -> None:
    """One hour is too short to tell whether the disk is filling up."""
    new = replace(busy("fra"), hours=busy("fra").hours[-1:])
    (found,) = against(replace(GOOD, readings=measured(fra=new)))
    assert (found.name, found.remedy, found.pending) == ("disk", "", True)
    assert found.known_by_wall_s == NOW + 4 * HOUR_S + 600
    hours = busy("fra").hours[-1:]
    for hour in range(5):
        hours += (replace(hours[0], began_wall_s=NOW + hour * HOUR_S),)
    assert replace(new, hours=hours).has_trend


def test_a_new_cluster_is_told_how_long_to_wait() -> None:
    new = replace(busy("ams"), hours=busy("ams").hours[-10:])
    (found,) = against(replace(GOOD, readings=measured(ams=new)))
    assert (found.name, found.remedy, found.pending) == ("capacity", "", True)
    assert found.known_by_wall_s == NOW + 14 * HOUR_S + 600


@pytest.mark.parametrize("customers", ["hurt", "stopped", "unknown", "of a newer release"])
def test_only_served_customers_are_a_go(customers: str) -> None:
    first, *others = run_flight_checks(replace(GOOD, customers=customers))
    assert (first.name, first.must_be_fixed) == ("customers", True)
    assert all(each.go for each in others)


def test_missing_readings_are_a_fault_except_in_the_first_minutes() -> None:
    new = against(replace(GOOD, readings={}, born_wall_s=NOW - 60))
    assert all(each.pending and not each.remedy for each in new)
    assert pending_until_wall_s(new) == NOW - 60 + DAY_S + 600
    old = against(replace(GOOD, readings={}, born_wall_s=NOW - HOUR_S))
    assert [each.must_be_fixed for each in old] == [True] * len(new)


def test_a_calm_day_is_awaited_unless_an_alarm_is_open() -> None:
    (found,) = against(replace(GOOD, last_failover_wall_s=NOW - HOUR_S))
    assert (found.pending, found.known_by_wall_s) == (True, NOW + 23 * HOUR_S)
    (found,) = against(replace(GOOD, alarms=("FM902",), alarms_ended_wall_s=NOW - 2 * HOUR_S))
    assert (found.pending, found.known_by_wall_s) == (True, NOW + 22 * HOUR_S)
    (found,) = against(replace(GOOD, alarms=("FM902",)))
    assert found.must_be_fixed


def test_a_first_backup_is_awaited_unless_it_fails() -> None:
    (found,) = against(replace(GOOD, backups=stored(None, None, running=True)))
    assert found.pending
    (found,) = against(replace(GOOD, backups=stored(None, None, problem="HTTP 403", running=True)))
    assert found.must_be_fixed


def test_a_disk_that_stays_as_it_is_lasts() -> None:
    assert busy("ams").disk_full_wall_s() is None
    full_s = busy("ams", grows=GIB).disk_full_wall_s()
    assert full_s is not None
    assert full_s == pytest.approx(NOW + 3 * HOUR_S, abs=2 * HOUR_S)


def test_a_week_of_hours_is_kept_with_the_most_of_each() -> None:
    readings = MachineReadings("ams", NOW, 2, GIB, GIB)
    for minute in range(0, 8 * 24 * 60, 30):
        busy_cores = 1.0 if minute % 60 else 0.2
        readings = add_load_sample(readings, HourlyPeak(minute * 60.0, busy_cores, 1, 1))
    assert (len(readings.hours), {each.busy_cores for each in readings.hours}) == (168, {1.0})


def test_a_standby_as_large_as_the_primary_carries_its_worst_minute() -> None:
    """The primary was at its limit for a minute.  An equal standby would do no worse."""
    assert against(replace(GOOD, readings=measured(ams=busy("ams", cores=1.95)))) == []


def disk(*used: int) -> MachineReadings:
    """Return readings of a 100 GiB disk, with the GiB used in each hour."""
    readings = MachineReadings("ams", NOW, 2, 4 * GIB, disk_size=100 * GIB)
    for hour, each in enumerate(used, 1 - len(used)):
        readings = add_load_sample(readings, HourlyPeak(NOW + hour * HOUR_S, 1.0, GIB, each * GIB))
    return readings


def test_a_disk_that_fills_since_yesterday_is_a_no_go() -> None:
    """This happens when a slot holds WAL for a lost consumer, or when a log grows fast."""
    since_yesterday = disk(*[50] * 6 * 24, *range(51, 75))
    full_s = since_yesterday.disk_full_wall_s()
    assert full_s is not None
    assert full_s == pytest.approx(NOW + 26 * HOUR_S, abs=HOUR_S)
    readings = measured(ams=replace(busy("ams"), hours=since_yesterday.hours))
    found = against(replace(GOOD, readings=readings))
    assert [each.name for each in found] == ["disk"]


def test_a_disk_that_fills_each_night_does_not_last_either() -> None:
    nightly = disk(*(30 + 8 * (hour // 24) for hour in range(7 * 24)))
    full_s = nightly.disk_full_wall_s()
    assert full_s is not None
    assert full_s == pytest.approx(NOW + 22 / 8 * DAY_S, abs=DAY_S / 4)


@pytest.mark.parametrize("used", [(2, *[60] * 7), (2, 30, *[60] * 22), (*[20] * 20, 40, 60, *[80] * 12)])
def test_a_copy_of_the_data_is_no_trend(used: tuple[int, ...]) -> None:
    """A one-time jump is normal: each new standby gets a copy, and an import looks the same."""
    assert disk(*used).disk_full_wall_s() is None


def test_a_website_must_outlast_the_flight_and_a_button_must_work() -> None:
    shop = replace(PAYMENTS, name="shop", certificate_ends_wall_s=NOW + DAY_S, is_own=True)
    site, button = against(replace(GOOD, dependencies=(shop,), broken_buttons=("a webhook",)))
    assert (button.name, button.evidence) == ("people", "a webhook")
    assert site.name == "websites"
    assert "the TLS certificate of shop expires" in site.evidence


def test_a_kernel_without_landlock_is_advice() -> None:
    assert not list(advise_on_secret_access(GOOD))
    name = GOOD.databases[0]
    facts = replace(GOOD, readings=measured(**{name: busy(name, lacks_landlock=True)}))
    (kernel,) = show_findings(users=advise_on_secret_access(facts))
    assert f"{name} has no Landlock" in kernel.evidence
    assert (kernel.go, kernel.advice) == (True, True)


def test_a_cluster_without_backups_is_told_how_to_get_them() -> None:
    (check,) = (
        each for each in run_flight_checks(replace(GOOD, backups=None, pace=None)) if "[backup]" in each.evidence
    )
    assert check.remedy == "flightmode explain backup"


@pytest.mark.parametrize(
    ("life_days", "left_days", "is_go"),
    [(45, 15, True), (45, 10, False), (6, 2, True), (6, 1.2, False), (90, 20, False), (100, 29, False)],
)
def test_a_website_s_short_certificate_need_not_last_while_it_is_renewed_in_time(
    life_days: int, left_days: float, is_go: bool
) -> None:
    site = replace(PAYMENTS, certificate_ends_wall_s=NOW + left_days * DAY_S, certificate_life_s=life_days * DAY_S)
    for is_own in (True, False):
        service = replace(site, is_own=is_own, certificate_renews=is_own and life_days <= 90)
        assert (against(replace(GOOD, dependencies=(service,), until_wall_s=NOW + 30 * DAY_S)) == []) == is_go


def test_a_certificate_that_the_owner_renews_by_hand_must_last() -> None:
    site = replace(PAYMENTS, is_own=True, certificate_ends_wall_s=NOW + 25 * DAY_S, certificate_life_s=90 * DAY_S)
    assert against(replace(GOOD, dependencies=(site,), until_wall_s=NOW + 24 * DAY_S)) == []
    (line,) = against(replace(GOOD, dependencies=(site,), until_wall_s=NOW + 26 * DAY_S))
    assert line.evidence == "the TLS certificate of payments expires in 25 days"
