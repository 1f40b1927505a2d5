"""A wildcard from flightmode.toml to a customer: the shipped duties, HAProxy, Knot and pebble."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import pytest

from bench.harness.ports import free_port
from chaos.knot import ZONE, Knot, real_knot
from chaos.pebble import Pebble, real_pebble
from flightmode.config import Config, parse_config
from flightmode.config.derived.derive_entry_site import CA_SECRET, DNS_SECRET
from flightmode.errors import DutyLost
from flightmode.model.web.entry import EntryRequests
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.hooks import steward as wiring
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.pki import write_private
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.integration.entry_bed import Bed, bed_of
from tests.unit.config.rules.entry_rules_setup import with_entry
from tests.wait import until

pytestmark = pytest.mark.slow

STAR, CUSTOMER, CHALLENGE = f"*.{ZONE}", f"alice.{ZONE}", f"_acme-challenge.{ZONE}"
FOREIGN = '"of another program"'


class Cluster:
    """The duties of two stewards, and an API that hands their records to the entries."""

    def __init__(self, config: Config, bed: Bed, knot: Knot, pebble: Pebble) -> None:
        self._bed, self._knot, self._pebble = bed, knot, pebble
        site, store = bed.entries.site, MemoryStore(MemoryCluster())
        self._records = EntryRecords(store, config.cluster.name)
        self._api = EntryReportCache(site, self._records, time.monotonic, time.time)
        self._nodes = [
            {each.name: each for each in wiring.build_entry_duties(config, site, node, store)}
            for node in ("ams", "fra")
        ]

    async def probe(self) -> None:
        """Probe until cancelled, and then close the duties as a steward does."""
        duties = [each["entry-probes"] for each in self._nodes]
        try:
            await asyncio.gather(*(duty.work(cast(Any, None)) for duty in duties))
        finally:
            for duty in duties:
                assert duty.close is not None
                await duty.close()

    async def work(self) -> tuple[str, ...]:
        """Run one round of everything, and return the addresses that a customer gets."""
        for name in ("dns-trial", "dns", "certificate"):
            # These rounds may follow so fast that they share a look at etcd.
            with suppress(DutyLost):
                await self._nodes[0][name].work(cast(Any, None))
        await self._api.refresh_from_etcd()
        for controller in self._bed.controllers.values():
            if orders := self._api.orders_for(await controller.reconcile_once()):
                controller.accept_orders(orders)
        return self._knot.lookup(CUSTOMER)[0]

    async def visit(self, machine: str) -> int:
        await self.work()
        more: Any = {"ssl": self._pebble.trust(), "server_hostname": CUSTOMER}
        url, host = self._bed.url(machine, "/"), {"Host": CUSTOMER}
        async with self._bed.session.get(url, headers=host, **more) as reply:
            return reply.status

    async def count_healthy(self) -> int:
        await self.work()
        probes = (await self._records.read()).probes
        return sum(look.is_healthy for each in probes for look in each.looks)

    async def try_dns(self) -> list[str]:
        """Ask for the trial of `preflight`.  Return the names that have passed, or the problems."""
        await self._records.compare_and_swap((await self._records.read()).wishes, EntryRequests(trial="1"))
        await self.work()
        ledger = (await self._records.read()).dns.value
        return [each.problem or each.name for each in ledger.trials if each.has_ended]


@pytest.mark.parametrize("domains", [(STAR, ZONE, f"www.{ZONE}"), (STAR,)], ids=["three", "alone"])
async def test_a_customer_s_subdomain_gets_addresses_a_certificate_and_a_failover(
    domains: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = (f"_acme-challenge 60 TXT {FOREIGN}", '* 60 TXT "answers for any name"')
    options = {"domains": domains, "has_own_certificate": False, "ttl_s": 60, "after_s": 3.0}
    with (
        real_knot(tmp_path, free_port(), records=lines) as knot,
        real_pebble(tmp_path / "pebble", dns=(knot.address, knot.port)) as pebble,
    ):
        write_private(tmp_path / DNS_SECRET, knot.secret)
        write_private(tmp_path / CA_SECRET, pebble.roots)
        places = type("Places", (), {"secrets_dir": tmp_path})
        monkeypatch.setattr(wiring, "locations_of", lambda *_: places)
        toml = with_entry(domains=domains, acme_directory=pebble.directory, dns=knot.settings)
        async with bed_of(tmp_path, 2, None, **options) as bed:
            site, both = bed.entries.site, tuple(each.address for each in bed.entries)
            cluster = Cluster(parse_config(toml), bed, knot, pebble)
            probing = asyncio.ensure_future(cluster.probe())
            try:
                await until(cluster.work, equals=both)
                await until(lambda: cluster.visit("web1"), equals=200, not_yet=OSError)
                await until(lambda: cluster.visit("web2"), equals=200, not_yet=OSError)
                assert (pebble.orders(), knot.lookup(CHALLENGE, "TXT")[0]) == (1, (FOREIGN,))
                url, host = f"http://{both[0]}:{site.http_port}/a", {"Host": CUSTOMER}
                async with bed.session.get(url, headers=host, allow_redirects=False) as reply:
                    assert reply.headers["Location"] == f"https://{CUSTOMER}:{site.https_port}/a"

                await until(cluster.count_healthy, equals=4)
                await until(cluster.try_dns, equals=[e for e in (ZONE, STAR) if e in domains])
                assert {knot.lookup(each)[0] for each in domains} == {both}

                # The probes verify the certificate by now, and only then is web2 a spare.
                bed.entries["web1"].stop()
                del bed.controllers["web1"]
                await until(cluster.work, equals=both[1:])
                await cluster.work()
                assert {knot.lookup(each)[0] for each in domains} == {both[1:]}
            finally:
                probing.cancel()
                with suppress(asyncio.CancelledError):
                    await probing
