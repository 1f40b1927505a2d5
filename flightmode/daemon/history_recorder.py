"""Builds the steward's recorder."""

import shutil
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from flightmode.alert.alert_book import AlertBook
from flightmode.alert.user_requests import COPY
from flightmode.config import locations_of
from flightmode.config.derived_values import api_url
from flightmode.daemon.factories import postgres_config
from flightmode.model.history_record import FILE, HistoryEvent, HistoryEventKind
from flightmode.model.member import NodeKind
from flightmode.model.record_news import OWN_KEY
from flightmode.parts.history.recorder.writer import RecordWriter
from flightmode.parts.history.steward.collector import CollectorSources, DatabaseSources, RecordCollector
from flightmode.parts.history.steward.etcd_events import EtcdEventReader
from flightmode.parts.history.steward.node_client import HttpsRecordClient
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.health.commit_count import count_commits_and_clients
from flightmode.postgres.health.log_errors import LogErrorReader
from flightmode.process.guarded_path import GuardedPath
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


async def run_recorder(config: "Config", node: str, store: Store, clocks: StewardClocks) -> None:
    """Keep this node's record until cancelled.  A failure is logged, and ends nothing else."""
    try:
        await _build_and_run_recorder(config, node, store, clocks)
    except Exception:
        _log.exception("the recorder can't start")


async def _build_and_run_recorder(config: "Config", node: str, store: Store, clocks: StewardClocks) -> None:
    places, database = locations_of(config, node), None
    if config.nodes[node].kind is NodeKind.DATABASE:
        counts = partial(count_commits_and_clients, postgres_config(config, node))
        database = DatabaseSources(LogErrorReader(places.postgres_log), counts, partial(_disk_usage, places.data_dir))
    urls = {name: api_url(config, name) for name in config.nodes}
    nodes = HttpsRecordClient(urls, fast_client_context(places.tls_dir))
    try:
        peers, events = [n for n in urls if n != node], EtcdEventReader(store, config.cluster.name)
        book = partial(_read_alert_book, GuardedPath(places.state_dir, "steward") / COPY)
        sources = CollectorSources(nodes, peers, events, book, database)
        collector = RecordCollector(node, sources, RecordWriter(places.state_dir / FILE), clocks)
        collector.add_event(_build_boot_event(node, clocks))
        await collector.run()
    finally:
        await nodes.close()


def _build_boot_event(node: str, clocks: StewardClocks) -> HistoryEvent:
    """Return the machine's start.  The monotonic clock counts from it."""
    booted_s, key = clocks.wall_s() - clocks.now_s(), OWN_KEY + _BOOT_ID.read_text().strip()
    return HistoryEvent(booted_s, HistoryEventKind.START, f"{node} booted", node, "machine", key)


def _disk_usage(path: Path) -> tuple[int, int]:
    """Return the used and the whole size, without the blocks that only root may fill."""
    usage = shutil.disk_usage(path)
    return usage.used, usage.used + usage.free


def _read_alert_book(path: Path) -> AlertBook | None:
    try:
        return codec.load_if_readable(AlertBook, path.read_bytes())
    except OSError:
        return None
