"""The rules and the dashboard use only metrics, labels and commands that exist."""

import re
from itertools import combinations

import pytest
import yaml

from flightmode.operations.monitoring.grafana import build_dashboard
from flightmode.operations.monitoring.prometheus_rules_and_jobs import render_alert_rules
from flightmode.operations.runbook_lookup import read_runbook_page
from tests.house import metrics_reference
from tests.house import proxy_metrics_reference as of_proxy
from tests.house.typable import is_a_command

RULES = yaml.safe_load(render_alert_rules())["groups"][0]["rules"]
TARGETS = [each for panel in build_dashboard()["panels"] for each in panel.get("targets", ())]


def labels_by_metric() -> dict[str, set[str]]:
    found = {"up": set[str]()}
    listed = re.findall(
        r"(?m)^- `(\w+)`(?: \((.*?)\))?:",
        metrics_reference.render_metrics_docs() + of_proxy.render_metrics_docs(),
    )
    for name, about in listed:
        labels = set(re.findall(r"\w+", about.rpartition(";")[2])) - {"gauge", "counter"}
        if about.startswith("histogram"):
            name, labels = f"{name}_bucket", labels | {"le"}
        found[name] = labels
    return found


LABELS = labels_by_metric()


def unknown_in(expression: str, text: str = "") -> set[str]:
    """Return the metrics and labels that don't exist, or that the expression has dropped."""
    names = set(re.findall(r"\b(flightmode_\w+|up)\b", expression))
    there = {"cluster", "instance", "job"}.union(*(LABELS.get(each, ()) for each in names))
    grouped = set(re.findall(r"\w+", " ".join(re.findall(r"(?:by|on) \((.*?)\)", expression))))
    selected = set(re.findall(r'(\w+)[=!]~?"', expression))
    shown = set(re.findall(r"\{\{ ?(?:\$labels\.)?(\w+) ?\}\}", text))
    left = grouped if re.match(r"\w+ by ", expression) else there
    return (names - LABELS.keys()) | ((grouped | selected) - there) | (shown - left)


@pytest.mark.parametrize(
    ("expression", "text", "unknown"),
    [
        ("flightmode_greeen", "", "flightmode_greeen"),
        ("max by (code) (flightmode_green)", "", "code"),
        ('flightmode_green{node="a"}', "", "node"),
        ("max by (cluster) (flightmode_problem)", "{{ $labels.code }}", "code"),
    ],
)
def test_the_check_finds_a_mistake(expression: str, text: str, unknown: str) -> None:
    assert unknown_in(expression, text) == {unknown}


def test_the_rules_use_what_exists() -> None:
    for rule in RULES:
        assert not unknown_in(rule["expr"], str(rule["annotations"])), rule["alert"]
        command = rule["annotations"]["command"].replace("{{ $labels.code }}", "FM602")
        assert is_a_command(command)
        if command.startswith("flightmode explain"):
            assert read_runbook_page(command.split()[-1])


def test_the_dashboard_uses_what_exists_and_only_of_the_chosen_cluster() -> None:
    assert len(TARGETS) > 20
    for each in TARGETS:
        assert not unknown_in(each["expr"], each["legendFormat"]), each
        assert not re.search(r'flightmode_\w+\b(?!\{cluster="\$cluster")', each["expr"])


def test_no_panel_covers_another_and_no_figure_outlives_its_data() -> None:
    panels = build_dashboard()["panels"]
    for a, b in combinations((each["gridPos"] for each in panels), 2):
        assert a["x"] + a["w"] <= b["x"] or a["y"] + a["h"] <= b["y"]
    assert all(each["targets"][0]["instant"] for each in panels if each["type"] == "stat")


def test_a_figure_that_shows_a_name_always_has_one() -> None:
    (panel,) = (e for e in build_dashboard()["panels"] if e.get("options", {}).get("textMode") == "name")
    assert "or on () label_replace(vector(0)" in panel["targets"][0]["expr"]
