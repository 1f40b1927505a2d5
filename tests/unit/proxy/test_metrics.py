"""The proxy's metrics, and their page."""

import re

from tests.house.proxy_metrics_reference import render_metrics_docs


def test_the_page_has_each_metric_with_its_labels():
    page = render_metrics_docs()
    names = re.findall(r"^- `(\w+)`", page, re.MULTILINE)
    assert len(names) == len(set(names)) > 10
    assert "- `flightmode_proxy_clients` (gauge; database, state, user): " in page
    assert "- `flightmode_proxy_transactions_total` (counter; database, user): " in page
    assert "- `flightmode_proxy_wait_seconds` (histogram; database, user): " in page
    assert "- `flightmode_proxy_replay_total` (counter; database, reason, result, user): " in page
    assert "- `flightmode_proxy_logins_refused_total` (counter; sqlstate): " in page
