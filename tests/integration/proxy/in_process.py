"""Runs the data path inside the test's process, where its counters and its probe can be read."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from bench.harness.ports import free_port
from flightmode import _native
from flightmode.model.traffic.proxy_traffic import PoolCounts, ProxySample
from flightmode.proxy.traffic_report_encoding import sample_from_stats
from tests.integration.proxy.frames import HOST
from tests.integration.proxy.stage import PATIENT_LOGINS

TRUST = {"rules": [{"type": "host", "address": "127.0.0.0/8", "method": "trust"}]}


@dataclass
class InProcess:
    proxy: _native.Proxy
    port: int
    settings: dict[str, Any]
    term: int = 0

    def elect(self, primary: str | None) -> None:
        self.term += 1
        self.proxy.topology(json.dumps({"term": self.term, "revision": 1, "primary": primary}))
        self.sample()

    def reload(self, **sections: object) -> None:
        self.proxy.reload(json.dumps(self.settings | sections))
        self.sample()

    def sample(self) -> ProxySample:
        """Read the counters.  A shard answers only after it has carried out the earlier orders."""
        return sample_from_stats(json.loads(self.proxy.stats()), time.monotonic())

    def pool(self, database: str = "postgres") -> PoolCounts:
        found = (each for each in self.sample().pools if each.database == database)
        return next(found, PoolCounts(database, ""))

    def errors(self, database: str = "postgres") -> dict[str, int]:
        """Count the errors that applications got, without those of interactive tools."""
        errors = self.pool(database).errors
        return {each.sqlstate: each.count for each in errors if not each.by_hand}


@contextmanager
def in_process(server_port: int, **sections: object) -> Iterator[InProcess]:
    """Start a proxy whose primary `ams` listens on that port."""
    port = free_port()
    settings: dict[str, Any] = {
        "listen": [{"host": HOST, "port": port}],
        "nodes": {"ams": {"host": HOST, "port": server_port}},
        "auth": TRUST,
        "times": PATIENT_LOGINS,
    }
    made = InProcess(_native.Proxy(json.dumps(settings | sections)), port, settings | sections)
    try:
        made.elect("ams")
        yield made
    finally:
        made.proxy.stop()
