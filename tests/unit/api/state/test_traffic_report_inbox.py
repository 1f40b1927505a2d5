"""The names of proxies that are long gone do not keep a new one out."""

from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.health.facts import Heard


def test_a_proxy_is_heard_after_a_year_of_daily_new_names() -> None:
    now_s = 0.0
    inbox = ReportInbox(lambda: now_s)
    for day in range(365):
        now_s += 86400
        inbox.record_proxy_report(Heard(f"web-{day}", 0.0, None))
    assert [each.proxy for each in inbox.current_evidence().proxies] == ["web-364"]
