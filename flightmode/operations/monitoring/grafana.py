"""The Grafana dashboard, in the JSON format that Grafana imports."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

_SOURCE: Final = {"type": "prometheus", "uid": "${source}"}
_OURS: Final = 'cluster="$cluster"'
_COLUMNS: Final = 24

Panel = dict[str, Any]


def _metric_selector(metric: str) -> str:
    return f"flightmode_{metric}{{{_OURS}}}"


def _rate_query(metric: str, by: str) -> str:
    return f"sum by ({by}) (rate({_metric_selector(metric)}[$__rate_interval]))"


def _quantile_queries(metric: str) -> dict[str, str]:
    buckets = _rate_query(f"{metric}_bucket", "le")
    return {f"p{each}": f"histogram_quantile(0.{each}, {buckets})" for each in (50, 99)}


def _build_panel(kind: str, title: str, queries: Mapping[str, str], defaults: Panel) -> Panel:
    """`queries` maps each legend to its expression."""
    # A figure must be the current one.  The last one of a range would stay green after a crash.
    now = kind == "stat"
    targets = [
        {"refId": chr(ord("A") + index), "datasource": _SOURCE, "legendFormat": legend}
        | {"expr": expression, "instant": now, "range": not now}
        for index, (legend, expression) in enumerate(queries.items())
    ]
    fields = {"defaults": defaults, "overrides": []}
    named = {"type": kind, "title": title, "datasource": _SOURCE}
    return named | {"targets": targets, "fieldConfig": fields}


def _stat_panel(title: str, expression: str, *words: tuple[str, str], legend: str = "") -> Panel:
    """`words` has the text and the colour for 0, then for 1."""
    options = {str(n): {"text": text, "color": colour} for n, (text, colour) in enumerate(words)}
    defaults = {
        "noValue": "unknown",
        "color": {"mode": "fixed", "fixedColor": "text"},
        "mappings": [{"type": "value", "options": options}],
    }
    shown = {"graphMode": "none", "colorMode": "value", "textMode": "name" if legend else "value"}
    reduced = {"reduceOptions": {"calcs": ["lastNotNull"]}}
    return _build_panel("stat", title, {legend: expression}, defaults) | {"options": shown | reduced}


def _timeseries_panel(title: str, unit: str, queries: Mapping[str, str]) -> Panel:
    defaults = {"unit": unit, "min": 0, "custom": {"fillOpacity": 10, "showPoints": "never"}}
    return _build_panel("timeseries", title, queries, defaults)


def _current_state_panels() -> list[Panel]:
    no, yes, hurt = ("no", "red"), ("yes", "green"), ("hurt", "red")
    on_primary = f"{_metric_selector('sync')} and on (instance) {_metric_selector('primary')} == 1"
    # A figure that shows a name ignores `noValue`, and would be blank.
    or_none = 'or on () label_replace(vector(0), "instance", "none seen", "", "")'
    return [
        # The metric is also 0 while nobody knows, so this must not say "served".
        _stat_panel("Customers", f"max({_metric_selector('customers_hurt')})", ("no harm seen", "green"), hurt),
        _stat_panel("Green", f"min({_metric_selector('green')})", ("no", "orange"), yes),
        _stat_panel("Primary", f"{_metric_selector('primary')} == 1 {or_none}", legend="{{instance}}"),
        _stat_panel("Commits on two nodes", f"max({on_primary})", no, yes),
        _stat_panel("Nodes that answer", f'sum(up{{job="flightmode",{_OURS}}})'),
        _stat_panel("Paused", f"max({_metric_selector('paused')})", ("no", "green"), ("yes", "orange")),
    ]


def _node_panels() -> list[Panel]:
    causes = f"max by (code, node) ({_metric_selector('lacking')})"
    written = f"deriv({_metric_selector('postgres_position_bytes')}[5m]) and {_metric_selector('primary')} == 1"
    ends = f"min by (certificate) ({_metric_selector('certificate_ends_timestamp_seconds')}) - time()"
    return [
        _timeseries_panel("Which node is primary", "none", {"{{instance}}": _metric_selector("primary")}),
        _timeseries_panel("Why it is not green", "none", {"{{code}} {{node}}": causes}),
        _timeseries_panel(
            "Lag of standbys and the witness",
            "bytes",
            {
                "{{replica}}": _metric_selector("replica_lag_bytes"),
                "{{witness}}": _metric_selector("witness_lag_bytes"),
            },
        ),
        _timeseries_panel("WAL written", "Bps", {"{{instance}}": written}),
        _timeseries_panel("Free disk", "percentunit", {"{{instance}}": _metric_selector("disk_free_ratio")}),
        _timeseries_panel("Certificates end in", "s", {"{{certificate}}": ends}),
    ]


def _proxy_panels() -> list[Panel]:
    transactions = _rate_query("proxy_transactions_total", "database")
    errors = _rate_query("proxy_errors_total", "sqlstate")
    clients = {"{{state}}": f"sum by (state) ({_metric_selector('proxy_clients')})"}
    held = {"held for a primary": f"sum({_metric_selector('proxy_held_clients')})"}
    servers = f"sum by (state) ({_metric_selector('proxy_servers')})"
    return [
        _timeseries_panel("Transactions", "ops", {"{{database}}": transactions}),
        _timeseries_panel("Time of a transaction", "s", _quantile_queries("proxy_transaction_seconds")),
        _timeseries_panel("Wait for a server", "s", _quantile_queries("proxy_wait_seconds")),
        _timeseries_panel("Errors by SQLSTATE", "ops", {"{{sqlstate}}": errors}),
        _timeseries_panel("Clients", "none", clients | held),
        _timeseries_panel("Server connections", "none", {"{{state}}": servers}),
    ]


def _web_entry_panels() -> list[Panel]:
    def by_machine(metric: str) -> dict[str, str]:
        return {"{{machine}}": f"max by (machine) ({_metric_selector(metric)})"}

    return [
        _timeseries_panel("Serving", "none", by_machine("entry_serving")),
        _timeseries_panel("In DNS", "none", by_machine("entry_in_dns")),
        _timeseries_panel("Failed requests", "percentunit", by_machine("entry_failed_ratio")),
    ]


def _lay_out_panels() -> Iterator[Panel]:
    y = 0
    for title, width, height, panels in (
        ("Now", 4, 4, _current_state_panels()),
        ("Nodes", 8, 8, _node_panels()),
        ("Proxies (with proxy.metrics_port)", 8, 8, _proxy_panels()),
        ("Web entries (with [entry])", 8, 8, _web_entry_panels()),
    ):
        place = {"x": 0, "y": y, "w": _COLUMNS, "h": 1}
        yield {"type": "row", "title": title, "collapsed": False, "panels": [], "gridPos": place}
        top = y + 1
        for index, panel in enumerate(panels):
            line, x = divmod(index * width, _COLUMNS)
            yield panel | {"gridPos": {"x": x, "y": top + line * height, "w": width, "h": height}}
            y = top + (line + 1) * height


def build_dashboard() -> dict[str, Any]:
    """Return the dashboard.  It needs the labels that `render_scrape_jobs` sets."""
    source = {"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
    cluster = {"name": "cluster", "label": "Cluster", "type": "query", "datasource": _SOURCE}
    clusters = {"query": 'label_values(up{job="flightmode"}, cluster)', "refresh": 2}
    return {
        "uid": "flightmode",
        "title": "Flightmode",
        "tags": ["flightmode", "postgresql"],
        "schemaVersion": 36,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": [source, cluster | clusters]},
        "panels": [each | {"id": number} for number, each in enumerate(_lay_out_panels(), 1)],
    }
