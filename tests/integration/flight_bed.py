"""A cluster with people, backups and a website, whose records say that it is two days old."""

import asyncio
import json
import shutil
import ssl
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme
from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.config import etcd_endpoints
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import DEPUTY, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.errors import FlightmodeError
from flightmode.health.machine_load_history import HourlyPeak, MachineReadings
from flightmode.model.text.time_units import HOUR_S
from flightmode.model.traffic.app_machine_updates import (
    APP_UPDATES_DUTY,
    AppMachineUpdates,
    AppUpdatesReport,
    SystemUpdates,
)
from flightmode.operations.backups.parse_time import parse_deadline
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.preflight_fly_land import run_preflight_checks
from flightmode.pki import client_context
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library
from flightmode.store import codec, keys
from flightmode.store.alert_requests import BOOK_COPY_FILE
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Delete, Put, Store
from tests.apt import Apt
from tests.contract.notify_servers import NtfyServer
from tests.integration.backups_setup import backed_up
from tests.integration.live_cluster import BIN, TIMING, Live, Ran
from tests.integration.server_dirs import with_logs
from tests.wait import until

GIB = 1 << 30
HOURS = 48
RELOAD = "SELECT pg_reload_conf()"


@dataclass
class Website:
    """The owner's website.  A test can change its HTTP status and its certificate."""

    authority: trustme.CA = field(default_factory=trustme.CA)
    status: int = 200
    tls: ssl.SSLContext = field(default_factory=lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))

    def certify(self, days: float) -> None:
        """Give new connections a certificate that expires in `days`."""
        ends = datetime.now(UTC) + timedelta(days=days)
        self.authority.issue_cert("127.0.0.1", not_after=ends).configure_cert(self.tls)

    @asynccontextmanager
    async def serve(self) -> AsyncIterator[str]:
        self.certify(60)
        app = web.Application()
        app.router.add_get("/", self._answer)
        server = TestServer(app, host="127.0.0.1", scheme="https")
        await server.start_server(ssl=self.tls)
        try:
            yield str(server.make_url("/"))
        finally:
            await server.close()

    async def _answer(self, _: web.Request) -> web.Response:
        return web.Response(status=self.status)


@dataclass
class Bed:
    """The cluster, and the imitated phones, website and apt around it."""

    live: Live
    phones: NtfyServer
    site: Website
    apt: Apt
    store: Store
    phones_at: str
    """The prefix of each person's address: the URL of the test's ntfy server."""

    async def preflight(self, until_: str = "1 day") -> tuple[Ran, float]:
        """Run `flightmode preflight --json`.  Return its result, and how many seconds it took."""
        began_s = time.monotonic()
        ran = await self.live.types("preflight", "--until", until_, "--json")
        assert ran.out, ran.err
        return ran, time.monotonic() - began_s

    async def against(self, until_: str = "1 day") -> list[dict[str, Any]]:
        ran, _ = await self.preflight(until_)
        found = [each for each in ran.json["checks"] if not each["go"]]
        assert ran.status == (1 if found else 0)
        return found

    async def no_goes(self) -> list[dict[str, Any]]:
        """The checks that `flightmode preflight` would fail, asked from this process."""
        found = await run_preflight_checks(load_cluster_dir(self.live.toml), parse_deadline("1 day"))
        return [asdict(each) for each in found if not each.go]

    async def goes(self, within_s: float = 180.0) -> None:
        """Wait for GO from this process, and then see the command say it."""
        await until(self.no_goes, "GO", within_s, equals=[], not_yet=FlightmodeError)
        await until(self.against, "the command says GO", within_s, equals=[])

    async def prepare_for_go(self) -> None:
        """Do what a new cluster lacks for GO: wait for a backup, rehearse a restore, and test the phones."""
        await backed_up(self.live)
        pressing = asyncio.create_task(self.press_all())
        try:
            await asyncio.gather(self.live.done("people", "test", "--wait", 100), self.live.done("backup", "rehearse"))
        finally:
            pressing.cancel()

    async def restart_stewards(self, *names: str) -> None:
        for name in names or NODES:
            await self.stop_steward(name)
            await self.live.cluster.start_steward(name)

    async def stop_steward(self, name: str) -> None:
        steward = self.live.cluster.find_process(name, "steward")
        if steward.returncode is None:
            steward.terminate()
            await steward.wait()

    async def remember(self, name: str, *, full_in_h: float | None = None) -> None:
        """Store two days of readings for that node.  Its steward must be stopped."""
        usage, now_s = shutil.disk_usage(self.live.cluster.directory), time.time()
        grows = 0.0 if full_in_h is None else usage.free / full_in_h
        hours = tuple(
            HourlyPeak(now_s - hour * HOUR_S, 0.4, GIB, int(usage.used - hour * grows)) for hour in range(HOURS, 0, -1)
        )
        size = usage.used + usage.free
        found = MachineReadings(name, now_s, 2, 4 * GIB, size, hours=hours, connections_max=97)
        await self.store.commit((), (Put(keys.load_reading("demo", name), codec.dump(found)),))

    async def grow_old(self) -> None:
        """Make the cluster look two days old, and delete the alerts from its start.

        The report of each application machine is stored too, because only a proxy under systemd sends one.
        """
        for name in NODES:
            await self.stop_steward(name)
            copy = self.live.cluster.directory / name / "state" / "steward" / BOOK_COPY_FILE
            copy.unlink(missing_ok=True)
            await self.remember(name)
        machines = tuple(AppMachineUpdates(name, SystemUpdates()) for name in self.live.cluster.config.provision.apps)
        app_updates = Put(keys.duty_report("demo", APP_UPDATES_DUTY), codec.dump(AppUpdatesReport(machines)))
        await self.store.commit((), (app_updates, Delete(keys.duty_report("demo", "alerts"))))
        for name in NODES:
            await self.live.cluster.start_steward(name)

    async def press_all(self) -> None:
        """Acknowledge every alarm on every phone, until cancelled."""
        done = 0
        while True:
            for each in self.phones.messages[done:]:
                for button in each.get("actions", ()):
                    self.phones.press(button["body"])
                done += 1
            await asyncio.sleep(0.2)


@asynccontextmanager
async def flight_bed(
    room: Path,
    hosts: tuple[str, ...] = NODES,
    parameters: Mapping[str, str] | None = None,
    prepare: Callable[[DemoCluster], None] = lambda _: None,
) -> AsyncIterator[Bed]:
    """Start the cluster.  It contacts only loopback, also for the list of domain registries.

    `prepare` may change the cluster's files before it starts.
    """
    # The library's first build downloads PostgreSQL's headers, which the imitated apt does not have.
    bin_dir_with_library(BIN)
    phones, site = NtfyServer(), Website()
    authorities = room / "authorities.pem"
    site.authority.cert_pem.write_to_path(str(authorities))
    with pytest.MonkeyPatch.context() as patch, Apt(room) as apt:
        patch.setenv("APT_CONFIG", str(apt.config))
        patch.setenv("SSL_CERT_FILE", str(authorities))
        async with (
            phones.serve() as push,
            site.serve() as shop,
            with_logs(LoopbackLab(hosts)) as lab,
        ):
            server = push.replace("http://", "ntfy://")
            cluster = DemoCluster(
                lab,
                BIN,
                timing=TIMING,
                parameters=parameters or {},
                backups=True,
                people={who: f"{server}/{who}" for who in ("owner", DEPUTY)},
                alerts={"repeat_every_s": 30, "domain_registries": f"{push}/none.json"},
                more=f"[dependencies.shop]\nurl = {json.dumps(shop)}\n",
            )
            async with cluster:
                live = Live(cluster, lab, cluster.write_operator_toml())
                prepare(cluster)
                await cluster.start()
                await cluster.make_database()
                tls = client_context(cluster.directory / "operator", "client")
                store = EtcdStore(etcd_endpoints(cluster.config), tls, clock=time.monotonic)
                try:
                    bed = Bed(live, phones, site, apt, store, server)
                    await bed.grow_old()
                    yield bed
                finally:
                    await store.close()
