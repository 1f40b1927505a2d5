"""The status page shows each day as it was measured, and nothing of the cluster."""

import re

import pytest

from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.status_page_html import current_verdict, first_day_start_s, render_status_page
from tests.unit.parts.history.rules.status_page_setup import DAY_S, NOW_S, TODAY_S, bars, history


def test_each_of_90_days_is_shown_as_it_was_measured() -> None:
    text = render_status_page("Shop", CustomerVerdict.SERVED, [history()], NOW_S, 120)
    assert bars(text) == ["unknown"] * 84 + ["up", "major", "unknown", "partly", "minor", "up"]
    assert first_day_start_s(NOW_S) == TODAY_S - 89 * DAY_S
    assert re.findall(r"<b>(\d+ \w+)</b>", text) == ["31 May", "28 May"]
    assert "<b>98.79 %</b> available while measured" in text
    assert "internal" not in text


def test_without_a_record_no_day_is_green() -> None:
    text = render_status_page("Shop", CustomerVerdict.SERVED, [], NOW_S, 120)
    assert bars(text) == ["unknown"] * 90
    assert "Not measured yet" in text


def test_the_page_is_not_green_by_itself_and_knows_when_it_is_old() -> None:
    text = render_status_page("<script>x</script>", CustomerVerdict.SERVED, [], NOW_S, 120)
    (banner,) = re.findall(r'<section id="now"[^>]*>', text)
    assert "class=" not in banner
    assert f'data-updated="{NOW_S:.0f}"' in banner
    assert 'data-lasts="480"' in banner
    assert text.count("<script>") == 1
    assert "://" not in text


@pytest.mark.parametrize(
    ("status", "verdict"),
    [
        (Status(age_s=1, customers="served"), CustomerVerdict.SERVED),
        (Status(age_s=1, customers="hurt"), CustomerVerdict.HURT),
        (Status(age_s=60, customers="served"), CustomerVerdict.UNKNOWN),
        (Status(age_s=1), CustomerVerdict.UNKNOWN),
        (None, CustomerVerdict.UNKNOWN),
    ],
)
def test_only_a_fresh_status_counts(status: Status | None, verdict: CustomerVerdict) -> None:
    assert current_verdict(status) is verdict
