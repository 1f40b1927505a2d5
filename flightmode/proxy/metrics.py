"""The proxy's Prometheus metrics, built from the data path's counters at each scrape."""

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

_POOL = ("database", "user")
_CLIENTS = {"active": "clients_active", "idle": "clients_idle", "waiting": "clients_waiting"}
_SERVERS = {"active": "servers_active", "idle": "servers_idle", "login": "servers_login"}
_COUNTED = {
    "transactions": "Transactions that ended.",
    "succeeded": "Transactions in which the client got no error.",
    "queries": "Statements and groups of statements that were answered.",
    "received_bytes": "Bytes received from clients.",
    "sent_bytes": "Bytes sent to clients.",
    "notifications": "Notifications received from servers, each counted once.",
    "notifications_sent": "Notifications sent to clients.",
    "listen_gaps": "Clients that may have missed notifications: the LISTEN connection was lost.",
}
_MEASURED = {
    "clients_stalled": "Clients whose statement has made no progress for 15 seconds.",
    "listeners": "Server connections that LISTEN on behalf of clients.",
    "listened_channels": "Channels that clients listen to through the LISTEN connections.",
    "listening_clients": "Clients that listen through the LISTEN connections.",
}
_TIMED = {
    "waits": ("flightmode_proxy_wait_seconds", "How long clients waited for a server.", "wait_s"),
    "lasted": ("flightmode_proxy_transaction_seconds", "How long transactions took.", "transaction_s"),
}


class ProxyCollector(Collector):
    """Collects at each scrape.  `stats` returns JSON, and `ends` each certificate's expiry."""

    def __init__(self, stats: Callable[[], str], ends: Callable[[], Mapping[str, float]]) -> None:
        self._stats, self._ends = stats, ends

    def collect(self) -> Iterator[Metric]:
        seen: dict[str, Any] = json.loads(self._stats())
        yield from _build_global_metrics(seen)
        certificates = GaugeMetricFamily(
            "flightmode_proxy_certificate_ends_timestamp_seconds",
            "When each certificate of the proxy expires, as Unix time.",
            labels=("certificate",),
        )
        for name, wall_s in self._ends().items():
            certificates.add_metric((name,), wall_s)
        yield certificates
        pools = seen["pools"]
        yield _build_pool_state_gauge("flightmode_proxy_clients", "Clients by state.", pools, _CLIENTS)
        yield _build_pool_state_gauge("flightmode_proxy_servers", "Server connections by state.", pools, _SERVERS)
        for key, meaning in _COUNTED.items():
            counter = CounterMetricFamily(f"flightmode_proxy_{key}", meaning, labels=_POOL)
            for pool in pools:
                counter.add_metric(_pool_labels(pool), pool[key])
            yield counter
        for key, meaning in _MEASURED.items():
            gauge = GaugeMetricFamily(f"flightmode_proxy_{key}", meaning, labels=_POOL)
            for pool in pools:
                gauge.add_metric(_pool_labels(pool), pool[key])
            yield gauge
        for key in _TIMED:
            yield _build_histogram(seen, key)
        yield _build_error_counter(pools)
        yield _build_replay_counter(pools)


def _build_error_counter(pools: list[dict[str, Any]]) -> CounterMetricFamily:
    counter = CounterMetricFamily(
        "flightmode_proxy_errors",
        "Errors that clients got. FM000: a client gave up waiting. `by_hand`: it was a tool such as psql.",
        labels=(*_POOL, "sqlstate", "by_hand"),
    )
    for pool in pools:
        for each in pool["errors"]:
            labels = (*_pool_labels(pool), each["sqlstate"], json.dumps(each["by_hand"]))
            counter.add_metric(labels, each["count"])
    return counter


def _build_replay_counter(pools: list[dict[str, Any]]) -> CounterMetricFamily:
    counter = CounterMetricFamily(
        "flightmode_proxy_replay",
        "The counts of SHOW REPLAY: transactions that replay covers, and those that lost a server.",
        labels=(*_POOL, "result", "reason"),
    )
    for pool in pools:
        for each in pool["replay"]:
            counter.add_metric((*_pool_labels(pool), each["result"], each["reason"]), each["count"])
    return counter


def _build_global_metrics(seen: dict[str, Any]) -> Iterator[Metric]:
    topology, holds = seen["topology"], seen["holds"]
    has_primary = topology["primary"] is not None and not topology["fenced"]
    for name, meaning, value in (
        ("term", "The current term, as the proxy knows it.", topology["term"]),
        ("has_primary", "1: the proxy knows of a primary that accepts writes.", has_primary),
        ("held_clients", "Clients that wait for a primary now.", holds["now"]),
        ("longest_hold_seconds", "The longest time that a client was held.", holds["longest_s"]),
        ("memory_bytes", "Memory held for clients and servers.", seen["memory_bytes"]),
        ("draining", "1: the proxy no longer accepts new clients.", seen["draining"]),
    ):
        yield GaugeMetricFamily(f"flightmode_proxy_{name}", meaning, float(value))
    for name, meaning, value in (
        ("holds_resumed", "Clients that were held and then continued.", holds["resumed"]),
        ("holds_expired", "Clients that were held for too long.", holds["expired"]),
        ("logins", "Logins that were accepted.", seen["logins"]["accepted"]),
    ):
        yield CounterMetricFamily(f"flightmode_proxy_{name}", meaning, float(value))
    refused = CounterMetricFamily("flightmode_proxy_logins_refused", "Logins that were refused.", labels=("sqlstate",))
    for sqlstate, count in seen["logins"]["refused"].items():
        refused.add_metric((sqlstate,), count)
    yield refused


def _build_pool_state_gauge(
    name: str, meaning: str, pools: list[dict[str, Any]], states: dict[str, str]
) -> GaugeMetricFamily:
    gauge = GaugeMetricFamily(name, meaning, labels=(*_POOL, "state"))
    for pool in pools:
        for state, key in states.items():
            gauge.add_metric((*_pool_labels(pool), state), pool[key])
    return gauge


def _build_histogram(seen: dict[str, Any], key: str) -> HistogramMetricFamily:
    name, meaning, total = _TIMED[key]
    family = HistogramMetricFamily(name, meaning, labels=_POOL)
    limits = [*(f"{bound:g}" for bound in seen["bounds_s"]), "+Inf"]
    for pool in seen["pools"]:
        buckets: list[tuple[str, float]] = []
        so_far = 0
        for limit, count in zip(limits, pool[key]["counts"], strict=True):
            so_far += count
            buckets.append((limit, so_far))
        family.add_metric(_pool_labels(pool), buckets, pool[total])
    return family


def _pool_labels(pool: dict[str, Any]) -> tuple[str, str]:
    return pool["database"], pool["user"]


def build_registry(stats: Callable[[], str], ends: Callable[[], Mapping[str, float]]) -> CollectorRegistry:
    """A registry of the proxy's metrics alone."""
    made = CollectorRegistry()
    made.register(ProxyCollector(stats, ends))
    return made
