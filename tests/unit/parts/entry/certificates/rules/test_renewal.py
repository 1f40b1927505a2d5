"""When a certificate is ordered.  `../test_duty.py` runs the rule for a year."""

from dataclasses import replace

import pytest

from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.web.entry import (
    DnsChange,
    DnsDutyState,
    DnsRecordSet,
    DnsRemoval,
    EntrySite,
    OpenOrder,
    SiteCertificate,
)
from flightmode.parts.entry.certificates.rules import renewal
from flightmode.parts.entry.certificates.rules.renewal import (
    WEEK_S,
    IssuedCertificate,
    RenewalBackoff,
    build_subject,
    find_backoff,
)

SHOP = build_subject("https://acme.test/dir", ("www.test", "shop.test"))
OTHER = build_subject(SHOP.directory, ("other.test",))
ORDER = OpenOrder("https://acme.test/order/1", "the order's key", 0.0)


def renewed(record: SiteCertificate, wall_s: float, life_s: float = 90 * DAY_S) -> SiteCertificate:
    new = IssuedCertificate("8000", wall_s, wall_s + life_s)
    return renewal.record_new_certificate(renewal.record_attempt(record, SHOP, wall_s), "pem", new, wall_s)


FIRST = renewed(SiteCertificate(account_key="the account's key"), 0.0)


def test_it_is_due_after_two_thirds_whatever_the_order_of_the_domains() -> None:
    same = build_subject(SHOP.directory, ("shop.test", "www.test"))
    assert find_backoff(FIRST, same, 60 * DAY_S - 1) == RenewalBackoff(60 * DAY_S, "")
    assert find_backoff(FIRST, same, 60 * DAY_S) is None


@pytest.mark.parametrize(("window", "day"), [((70, 72), 71), ((10, 12), 11), ((-2, -1), 0), ((95, 99), 81)])
def test_the_authority_moves_the_renewal_but_not_into_the_last_tenth(window: tuple[int, int], day: int) -> None:
    moved = renewal.apply_renewal_window(FIRST, (window[0] * DAY_S, window[1] * DAY_S))
    assert moved.renew_wall_s == day * DAY_S


def test_changing_the_domains_does_not_get_around_the_hourly_limit() -> None:
    record = SiteCertificate()
    for second, subject in enumerate((SHOP, OTHER, SHOP, OTHER)):
        assert find_backoff(record, subject, second) is None
        record = renewal.record_attempt(record, subject, second)
    assert find_backoff(record, SHOP, 4) == RenewalBackoff(HOUR_S, "")
    assert find_backoff(record, SHOP, HOUR_S) is None


def test_after_a_day_of_failures_it_tries_four_times_a_day() -> None:
    record = SiteCertificate()
    for _ in range(30):
        wall_s = record.attempts.next_wall_s
        record = renewal.record_attempt(record, SHOP, wall_s)
    assert record.attempts.next_wall_s - wall_s == 6 * HOUR_S
    assert record.attempts.recent_wall_s == (wall_s,)


def test_the_fifth_certificate_of_a_week_is_kept_for_a_site_without_one() -> None:
    record = SiteCertificate()
    for day in range(4):
        record = renewed(record, day * DAY_S)
    revoked = replace(record, renew_wall_s=0.0)
    wait = find_backoff(revoked, SHOP, 4 * DAY_S)
    assert wait is not None
    assert wait.until_wall_s == WEEK_S
    assert "4 are used. The next order is on 1970-01-08 at 00:00 UTC" in wait.problem
    assert find_backoff(revoked, SHOP, WEEK_S) is None
    assert find_backoff(revoked, OTHER, 4 * DAY_S) is None
    assert find_backoff(replace(revoked, ends_wall_s=4 * DAY_S), SHOP, 4 * DAY_S) is None
    fifth = replace(renewed(record, 4 * DAY_S), pem="")
    assert find_backoff(fifth, SHOP, WEEK_S - 1) is not None
    assert find_backoff(fifth, SHOP, WEEK_S) is None


def test_certificates_that_last_a_day_are_renewed_all_week() -> None:
    record = SiteCertificate()
    while record.renew_wall_s < WEEK_S:
        assert find_backoff(record, SHOP, record.renew_wall_s) is None
        record = renewed(record, record.renew_wall_s, DAY_S)


def test_an_order_that_is_given_up_counts_as_a_certificate() -> None:
    record = renewal.record_order(renewal.record_attempt(SiteCertificate(), SHOP, 0), ORDER)
    assert renewal.record_attempt(record, SHOP, 60).attempts.order == ORDER
    assert renewal.record_failure(record, "silence", 0, DAY_S).attempts.order == ORDER
    for after in (
        renewal.record_failure(record, "silence", 0, 3 * DAY_S),
        renewal.record_attempt(record, OTHER, 1),
    ):
        assert after.attempts.order is None
        assert [each.subject for each in after.issuances] == [SHOP]


def test_an_absurd_retry_after_is_cut_to_a_week() -> None:
    assert renewal.record_failure(FIRST, "too many", 1e12, 0).attempts.next_wall_s == WEEK_S


def test_no_key_is_shown() -> None:
    record = replace(renewal.record_order(FIRST, ORDER), pem="the site's key")
    assert "'s key" not in repr(record)
    shown = record.strip_private_keys()
    assert (shown.account_key, shown.pem, shown.attempts.order) == ("", "", None)


def test_a_removed_address_counts_until_caches_have_forgotten_it() -> None:
    site = EntrySite(("shop.test",), (), ttl_s=30)
    ledger = DnsDutyState(
        records=(
            DnsRecordSet("shop.test", "A", ("192.0.2.1",), 60),
            DnsRecordSet("shop.test", "AAAA", ("2001:db8::1",), 60),
            DnsRecordSet("www.test", "A", ("192.0.2.9",), 60),
        ),
        changes=(DnsChange(1000, "ams", "shop.test", "192.0.2.2", "fra", False, "down"),),
    )
    living = ("192.0.2.1", "2001:db8::1")
    assert "192.0.2.2" in renewal.published_addresses(site, ledger, "shop.test", 1119)
    assert renewal.published_addresses(site, ledger, "shop.test", 1120) == living
    assert renewal.published_addresses(site, ledger, "www.test", 1000) == ("192.0.2.9",)
    assert renewal.published_addresses(site, ledger, "new.test", 1000) == ()
    leaving = replace(ledger, removals=(DnsRemoval("id", "shop.test", "192.0.2.3"),))
    assert "192.0.2.3" in renewal.published_addresses(site, leaving, "shop.test", 2000)
