"""Builds the steward's recorder."""

import shutil
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from flightmode.alert.book import Book
from flightmode.alert.requests import COPY
from flightmode.config import locations_of
from flightmode.config.derive import api_url
from flightmode.daemon.factories import postgres_config
from flightmode.model.member import NodeKind
from flightmode.model.record import FILE, Event, Kind
from flightmode.model.record_news import OWN_KEY
from flightmode.parts.history.recorder.writer import Writer
from flightmode.parts.history.steward.collector import Collector, Database, Sources
from flightmode.parts.history.steward.nodes import HttpsNodes
from flightmode.parts.history.steward.store_events import StoreEvents
from flightmode.pki.tls_contexts import hasty_context
from flightmode.postgres.health.commit_count import commits_and_clients
from flightmode.postgres.health.log_errors import LogErrors
from flightmode.process.guarded_path import GuardedPath
from flightmode.steward.loop import Clocks
from flightmode.store import codec
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


async def record(config: "Config", node: str, store: Store, clocks: Clocks) -> None:
    """Keep this node's record until cancelled.  A failure is logged, and ends nothing else."""
    try:
        await _record(config, node, store, clocks)
    except Exception:
        _log.exception("the recorder can't start")


async def _record(config: "Config", node: str, store: Store, clocks: Clocks) -> None:
    places, database = locations_of(config, node), None
    if config.nodes[node].kind is NodeKind.DATABASE:
        counts = partial(commits_and_clients, postgres_config(config, node))
        database = Database(LogErrors(places.postgres_log), counts, partial(_disk, places.data_dir))
    urls = {name: api_url(config, name) for name in config.nodes}
    nodes = HttpsNodes(urls, hasty_context(places.tls_dir))
    try:
        peers, events = [n for n in urls if n != node], StoreEvents(store, config.cluster.name)
        book = partial(_book, GuardedPath(places.state_dir, "steward") / COPY)
        sources = Sources(nodes, peers, events, book, database)
        collector = Collector(node, sources, Writer(places.state_dir / FILE), clocks)
        collector.add(_boot(node, clocks))
        await collector.run()
    finally:
        await nodes.close()


def _boot(node: str, clocks: Clocks) -> Event:
    """Return the machine's start.  The monotonic clock counts from it."""
    booted_s, key = clocks.wall_s() - clocks.now_s(), OWN_KEY + _BOOT_ID.read_text().strip()
    return Event(booted_s, Kind.START, f"{node} booted", node, "machine", key)


def _disk(path: Path) -> tuple[int, int]:
    """Return the used and the whole size, without the blocks that only root may fill."""
    usage = shutil.disk_usage(path)
    return usage.used, usage.used + usage.free


def _book(path: Path) -> Book | None:
    try:
        return codec.load_known(Book, path.read_bytes())
    except OSError:
        return None
