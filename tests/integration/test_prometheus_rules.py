"""Prometheus' own `promtool` checks the rules and the dashboard's queries."""

import subprocess
from pathlib import Path

import pytest
import yaml

from flightmode.operations.monitoring.grafana import build_dashboard
from flightmode.operations.monitoring.prometheus_rules_and_jobs import render_alert_rules
from tests.integration.prometheus_rules_setup import PROMTOOL

pytestmark = pytest.mark.slow
DAY_S = 86400
HEALTHY = {
    'up{job="flightmode",instance="a"}': "1+0x130",
    'up{job="flightmode",instance="b"}': "1+0x130",
    'flightmode_primary{instance="a"}': "1+0x130",
    'flightmode_primary{instance="b"}': "0+0x130",
    'flightmode_customers_hurt{instance="a"}': "0+0x130",
    'flightmode_loop_age_seconds{instance="a"}': "1+0x130",
    'flightmode_loop_age_seconds{instance="b"}': "1+0x130",
    'flightmode_store_reachable{instance="a"}': "1+0x130",
    'flightmode_sync{instance="a"}': "1+0x130",
    # A node that is cut off knows only the past.
    'flightmode_store_reachable{instance="b"}': "0+0x130",
    'flightmode_sync{instance="b"}': "0+0x130",
    'flightmode_term{instance="a"}': "3+0x130",
    'flightmode_disk_free_ratio{instance="a"}': "0.3+0x130",
    'flightmode_certificate_ends_timestamp_seconds{instance="a"}': f"{20 * DAY_S}+0x130",
    'flightmode_entry_certificate_ends_timestamp_seconds{instance="a"}': f"{20 * DAY_S}+0x130",
    'flightmode_entry_serving{machine="x"}': "1+0x130",
    'flightmode_entry_serving{machine="y"}': "0+0x130",
    'flightmode_entry_maintenance{instance="a"}': "0+0x130",
    'flightmode_proxy_has_primary{instance="p"}': "1+0x130",
    'flightmode_proxy_holds_expired_total{instance="p"}': "4+0x130",
}
A, B, OFF, ON = '{instance="a"}', '{job="flightmode",instance="b"}', "0+0x130", "1+0x130"
UP_A, SERVING = 'up{job="flightmode",instance="a"}', 'flightmode_entry_serving{machine="x"}'
CASES: list[tuple[str | None, dict[str, str]]] = [
    (None, {}),
    (None, {SERVING: OFF, f"flightmode_entry_maintenance{A}": ON}),
    (None, {f"flightmode_primary{A}": "1+0x119 0 1+0x9"}),
    ("CustomersHurt", {f"flightmode_customers_hurt{A}": ON}),
    ("CustomersHurt", {f"flightmode_customers_hurt{A}": "1 0 " * 65}),
    (None, {'flightmode_customers_hurt{instance="b"}': ON}),
    (None, {f"flightmode_customers_hurt{A}": "0+0x118 1 0+0x9"}),
    ("AgentHangs", {f"flightmode_loop_age_seconds{A}": "_"}),
    ("NoPrimary", {f"flightmode_primary{A}": OFF}),
    ("ClusterSilent", {UP_A: OFF, f"up{B}": OFF}),
    ("NotScraped", {UP_A: "_", f"up{B}": "_"}),
    ("NodeSilent", {f"up{B}": OFF}),
    ("AgentHangs", {f"flightmode_loop_age_seconds{A}": "0+60x130"}),
    ("EtcdLost", {f"flightmode_store_reachable{A}": OFF}),
    ("Problem", {'flightmode_problem{code="FM204"}': ON}),
    ("NotGreen", {'flightmode_lacking{code="FM602"}': ON}),
    (None, {'flightmode_lacking{code="FM639"}': ON}),
    ("SingleCopy", {f"flightmode_sync{A}": OFF}),
    ("LeaderChanged", {f"flightmode_term{A}": "3+0x115 4+0x15"}),
    ("DiskLow", {f"flightmode_disk_free_ratio{A}": "0.09+0x130"}),
    ("DiskFills", {f"flightmode_disk_free_ratio{A}": "0.35-0.001x130"}),
    ("CertificateEnds", {f"flightmode_certificate_ends_timestamp_seconds{A}": f"{DAY_S}+0x130"}),
    ("SiteCertificateEnds", {f"flightmode_entry_certificate_ends_timestamp_seconds{A}": ON}),
    ("NoEntryServes", {SERVING: OFF}),
    ("ProxyWithoutPrimary", {'flightmode_proxy_has_primary{instance="p"}': OFF}),
    ("ProxyGaveUp", {'flightmode_proxy_holds_expired_total{instance="p"}': "0+1x130"}),
]


def promtool(*arguments: object) -> None:
    ran = subprocess.run([PROMTOOL, *map(str, arguments)], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def case(alert: str | None, changed: dict[str, str]) -> dict[str, object]:
    series = [
        {"series": name.replace("{", '{cluster="main",'), "values": values}
        for name, values in (HEALTHY | changed).items()
    ]
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    expected = [{"labels": f'{{alertname="Flightmode{alert}"}}', "value": 1}] if alert else []
    asked = {"expr": firing, "eval_time": "120m", "exp_samples": expected}
    return {
        "name": str(alert),
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": [asked],
    }


def test_each_fault_fires_its_own_rule_and_no_other(tmp_path: Path) -> None:
    (tmp_path / "rules.yml").write_text(render_alert_rules())
    promtool("check", "rules", tmp_path / "rules.yml")
    names = {each["alert"] for each in yaml.safe_load(render_alert_rules())["groups"][0]["rules"]}
    assert names == {f"Flightmode{alert}" for alert, _ in CASES if alert}
    tests = {"rule_files": ["rules.yml"], "tests": [case(*each) for each in CASES]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump(tests))
    promtool("test", "rules", tmp_path / "test.yml")


def test_the_dashboard_s_queries_are_valid(tmp_path: Path) -> None:
    queries = [each["expr"] for panel in build_dashboard()["panels"] for each in panel.get("targets", ())]
    records = [
        {"record": f"query{index}", "expr": each.replace("$__rate_interval", "1m")}
        for index, each in enumerate(queries)
    ]
    (tmp_path / "q.yml").write_text(yaml.safe_dump({"groups": [{"name": "q", "rules": records}]}))
    promtool("check", "rules", tmp_path / "q.yml")
