"""The duty `certificate` with real HAProxies, Knot and pebble."""

import asyncio
import hashlib
import time
from dataclasses import replace
from functools import partial
from pathlib import Path

import dns.query
import dns.tsig
import dns.update
import pytest

from bench.harness.ports import free_port
from chaos.entries import DOMAIN
from chaos.knot import Knot, real_knot
from chaos.pebble import Pebble, real_pebble
from flightmode.model.web.entry import DnsChange, DnsDutyState, DnsRecordSet, SiteCertificate
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.certificates.acme.subprocess_client import ChildAuthority
from flightmode.parts.entry.certificates.duty import CertificateDuty
from flightmode.parts.entry.certificates.http_challenge import HttpChallengeCheck
from flightmode.parts.entry.certificates.rules.renewal import build_subject
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.steward.loop import StewardClocks
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.integration.entry_bed import Bed, bed_of
from tests.wait import WAIT_S, until

pytestmark = pytest.mark.slow


class Node:
    """A steward's duty, and an API that hands its record to the entries."""

    def __init__(self, bed: Bed, pebble: Pebble) -> None:
        self._bed, self._pebble, self._site = bed, pebble, bed.entries.site
        self.records = EntryRecords(MemoryStore(MemoryCluster()), "main")
        self._api = EntryReportCache(self._site, self.records, time.monotonic, time.time)

    async def round(self, *machines: str) -> SiteCertificate:
        """Run the duty as a new holder does, and let these entries follow."""
        subject = build_subject(self._pebble.directory, self._site.domains)
        authority = ChildAuthority(subject, "", lambda: self._pebble.roots)
        obstacle = HttpChallengeCheck(self._site, within_s=WAIT_S).find_obstacle
        clocks = StewardClocks(time.monotonic, time.time)
        await CertificateDuty(self.records, subject, authority, obstacle, clocks).run_round()
        state = await self._api.refresh_from_etcd()
        for controller in (self._bed.controllers[each] for each in machines):
            orders = self._api.orders_for(await controller.reconcile_once())
            assert orders is not None
            controller.accept_orders(orders)
            assert not (await controller.reconcile_once()).problem
        return state.certificate.value

    async def publish(self, *addresses: str, changes: tuple[DnsChange, ...] = ()) -> None:
        ledger = DnsDutyState(records=(DnsRecordSet(DOMAIN, "A", addresses, 60),), changes=changes)
        assert await self.records.compare_and_swap((await self.records.read()).dns, ledger)

    async def make_due(self) -> None:
        stored = (await self.records.read()).certificate
        assert await self.records.compare_and_swap(stored, replace(stored.value, renew_wall_s=0.0))

    async def served(self, address: str) -> str:
        """Return the fingerprint that a customer gets, who verifies the chain and the name."""
        _, writer = await asyncio.open_connection(
            address, self._site.https_port, ssl=self._pebble.trust(), server_hostname=DOMAIN
        )
        der = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.transport.abort()
        return hashlib.sha256(der).hexdigest()


def remove(knot: Knot, address: str) -> None:
    algorithm, name, secret = knot.secret.split(":")
    update = dns.update.UpdateMessage(knot.zone, keyring=dns.tsig.Key(name, secret, algorithm))
    update.delete(f"{DOMAIN}.", "A", address)
    dns.query.tcp(update, knot.address, WAIT_S, knot.port)
    assert address not in knot.lookup(DOMAIN)[0]


async def test_both_entries_get_a_certificate_and_it_is_renewed_while_one_is_down(
    tmp_path: Path,
) -> None:
    async with bed_of(tmp_path, 2, has_own_certificate=False, ttl_s=60) as bed:
        first, second = (each.address for each in bed.entries)
        records = [f"shop 60 A {each}" for each in (first, second)]
        with (
            real_knot(tmp_path, free_port(), records=records) as knot,
            real_pebble(
                tmp_path / "pebble",
                dns=(knot.address, knot.port),
                http_port=bed.entries.site.http_port,
                bad_nonces_percent=30,
            ) as pebble,
        ):
            node = Node(bed, pebble)
            await node.publish(first, second)
            assert f"challenge at {first}" in (await node.round("web1")).problem
            assert f"challenge at {second}" in (await node.round("web2")).problem
            assert pebble.orders() == 0, "not before both entries have the thumbprint"

            old = await node.round("web1", "web2")
            assert not old.problem
            for address in (first, second):
                await until(partial(node.served, address), equals=old.fingerprint, not_yet=OSError)

            bed.entries["web1"].stop()
            await node.make_due()
            remove(knot, first)
            change = DnsChange(time.time(), "ams", DOMAIN, first, "web1", False, "down")
            await node.publish(second, changes=(change,))
            waiting = await node.round("web2")
            assert "Check that the entry on web1 runs" in waiting.problem
            assert (waiting.pem, pebble.orders()) == (old.pem, 1), "caches may still have it"

            await node.publish(second, changes=(replace(change, wall_s=change.wall_s - 120),))
            new = await node.round("web2")
            assert (new.problem, pebble.orders(), pebble.issued()) == ("", 2, 2)
            assert new.fingerprint != old.fingerprint
            await until(lambda: node.served(second), equals=new.fingerprint)
