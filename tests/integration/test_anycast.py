"""Anycast with real BIRD, BGP and HAProxy: two entries and a router, each in a network namespace.

The entries run the bird.conf of docs/how-to/floating-address.md.  The customer is on the router.
"""

import asyncio
import os
import re
import shutil
import ssl
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from chaos.entries import DOMAIN, HAPROXY, Entries, real_entries
from flightmode import process
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.lab.run_commands import run
from flightmode.errors import RehearsalFailed
from flightmode.model.web.entry import (
    REPORT_PATH,
    EntryMachine,
    EntryOrders,
    EntryReport,
    EntryRequests,
    EntrySite,
    MachineDrain,
)
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.parts.entry.floating import address_hook
from flightmode.pki import CertificateAuthority
from flightmode.store import codec
from tests.wait import until

MISSING = NamespaceLab.unavailable_reason() or (None if shutil.which("bird") else "bird2 is not installed")
pytestmark = [
    pytest.mark.integration,
    pytest.mark.hosts,
    pytest.mark.slow,
    pytest.mark.skipif(MISSING is not None, reason=str(MISSING)),
]

ADDRESS, WEBS = "203.0.113.9", ("web1", "web2")
GUIDE = Path(__file__).parents[2] / "docs" / "how-to" / "floating-address.md"
ROUTER = """router id {me};
protocol device {{}}
protocol kernel {{ ipv4 {{ export all; }}; }}
template bgp entry {{ local as 64496; hold time 9; ipv4 {{ import all; export none; }}; }}
protocol bgp web1 from entry {{ neighbor {web1} as 64512; }}
protocol bgp web2 from entry {{ neighbor {web2} as 64512; }}
"""
CUSTOMER = """
import socket, ssl, sys, time
address, domain, roots = sys.argv[1:]
tls = ssl.create_default_context(cadata=roots)
while True:
    try:
        plain = socket.create_connection((address, 443), 1)
        with tls.wrap_socket(plain, server_hostname=domain) as s:
            s.sendall(f"GET / HTTP/1.1\\r\\nHost: {domain}\\r\\n\\r\\n".encode())
            print(s.recv(12)[9:].decode() or "closed", flush=True)
    except OSError:
        print("failed", flush=True)
    time.sleep(0.1)
"""


@dataclass
class Network:
    """The lab, and the one node that gives orders."""

    lab: NamespaceLab
    room: Path
    orders: EntryOrders = field(default_factory=lambda: EntryOrders(1, 1))
    reports: dict[str, EntryReport] = field(default_factory=dict)
    running: dict[str, asyncio.subprocess.Process] = field(default_factory=dict)

    def environment(self, host: str) -> dict[str, str]:
        return {"BIRD_SOCKET": str(self.room / f"{host}.ctl")}

    async def start(self, host: str, what: str, *argv: str) -> None:
        log, env = self.room / f"{host}-{what}.log", self.environment(host)
        self.running[f"{host} {what}"] = await self.lab.spawn(host, argv, log=log, env=env)

    async def kill(self, *names: str) -> None:
        for each in map(self.running.pop, names):
            each.terminate()
            await each.wait()

    async def start_bird(self, host: str, config: str) -> None:
        (path := self.room / f"{host}.conf").write_text(config)
        options = "-f", "-u", "bird", "-g", "bird", "-s", self.environment(host)["BIRD_SOCKET"]
        await self.start(host, "bird", "bird", *options, "-c", str(path))

    async def start_app(self, host: str) -> None:
        (pages := self.room / "pages").mkdir(exist_ok=True)
        options = "-b", "127.0.0.1", "-d", str(pages), "8000"
        await self.start(host, "app", sys.executable, "-m", "http.server", *options)

    async def report(self, request: web.Request) -> web.Response:
        report = codec.from_data(EntryReport, (await request.json())["report"])
        self.reports[report.machine] = report
        return web.json_response({"orders": codec.to_data(self.orders)})

    def drain(self, *machines: str) -> None:
        revision = self.orders.revision + 1
        self.orders = EntryOrders(revision, revision, EntryRequests(tuple(map(MachineDrain, machines))))

    def routes(self) -> set[str]:
        """Return the entries from which the router has a route."""
        return set(re.findall(r"\[(web\d)", self._ask_router("show route")))

    def withdrawals(self) -> int:
        counts = re.findall(r"Import withdraws: +(\d+)", self._ask_router("show protocols all"))
        return sum(map(int, counts))

    def _ask_router(self, command: str) -> str:
        return run(["birdcl", "-s", self.environment("router")["BIRD_SOCKET"], command])

    def answers(self) -> list[str]:
        return (self.room / "router-customer.log").read_text().split()

    async def answered(self, status: str) -> None:
        """Wait for three new answers with that status in a row."""
        count = len(self.answers())
        await until(lambda: self.answers()[count:][-3:], "it answers", equals=[status] * 3)

    async def timed(self, what: str, act: Callable[[], Any], *left: str) -> None:
        """Print how long the router takes to have only these routes, and what customers got."""
        began_s, count = time.monotonic(), len(self.answers())
        if asyncio.iscoroutine(acting := act()):
            await acting
        await until(self.routes, what, equals=set(left))
        took_s = time.monotonic() - began_s
        await self.answered("200")
        answers = self.answers()[count:]
        failed = len(answers) - answers.count("200")
        print(f"{what}: {took_s:.1f} s; {failed} of {len(answers)} requests failed")


@asynccontextmanager
async def node(network: Network, cluster: CertificateAuthority) -> AsyncIterator[str]:
    address = network.lab.hosts["router"].address.rpartition(".")[0] + ".254"
    cluster.issue_peer("node", [address]).save(network.room / "node", "node")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(network.room / "node" / "node.crt", network.room / "node" / "node.key")
    app = web.Application()
    app.router.add_post(REPORT_PATH, network.report)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, address, 0, ssl_context=tls).start()
        yield f"https://{address}:{runner.addresses[0][1]}"
    finally:
        # The silent machine would never answer the end of TLS.
        for each in runner.server.connections if runner.server else ():
            if each.transport is not None:
                each.transport.abort()
        await runner.cleanup()


async def start_haproxy(network: Network, entries: Entries, name: str) -> None:
    settings = entries[name].settings
    options = "-f", f"{settings.state_dir}/haproxy.cfg", "-S", f"{settings.run_dir}/master.sock"
    await network.start(name, "haproxy", HAPROXY, "-W", *options)


async def boot(network: Network, entries: Entries) -> None:
    lab, hosts = network.lab, {name: each.address for name, each in network.lab.hosts.items()}
    config = GUIDE.read_text().partition("```text\n")[2].partition("```")[0]
    await network.start_bird("router", ROUTER.format(me=hosts["router"], **hosts))
    for entry in entries:
        name = entry.name
        own = config.replace("192.0.2.254", hosts["router"]).replace("192.0.2.1", hosts[name])
        await network.start_bird(name, own)
        run([*lab.command_prefix(name), "ip", "address", "replace", f"{ADDRESS}/32", "dev", "lo"])
        entry.ship(replace(entry.settings, listen="", app_host="127.0.0.1"))
        await network.start_app(name)
        run(entry.command("--prepare"))
        await start_haproxy(network, entries, name)
        await network.start(name, "controller", *entry.command())
    roots = entries.public.pem.decode()
    await network.start("router", "customer", sys.executable, "-c", CUSTOMER, ADDRESS, DOMAIN, roots)


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[tuple[Network, Entries]]:
    cluster = CertificateAuthority.create("cluster")
    # The user `bird` must reach its socket.
    with tempfile.TemporaryDirectory(prefix="anycast-") as room:
        os.chmod(room, 0o755)
        async with NamespaceLab((*WEBS, "router")) as lab:
            network, hosts = Network(lab, Path(room)), (lab.hosts[each] for each in WEBS)
            machines = tuple(EntryMachine(e.name, e.address, (e.address,)) for e in hosts)
            anycast = FloatingSettings(ADDRESS, "bird", is_anycast=True)
            made = EntrySite((DOMAIN,), machines, health_path="/", has_own_certificate=True, floating=anycast)
            async with node(network, cluster) as url:
                with real_entries(tmp_path, made, nodes=[url], cluster=cluster, start=False) as two:
                    await boot(network, two)
                    yield network, two


async def as_nobody(network: Network, groups: str) -> str:
    """Run the recipe without root, and return its complaint."""
    script = Path(address_hook.__file__).with_name("bird.sh").read_text()
    drop = ["setpriv", "--reuid=nobody", "--regid=nogroup", groups, "--inh-caps=-all"]
    argv = [*drop, "--no-new-privs", "sh", "-c", script, "hook", "announce", ADDRESS]
    ended = await process.run_program(argv, {"PATH": "/usr/bin:/bin", **network.environment("web1")})
    assert bool(ended.status) == bool(ended.complaint)
    return ended.complaint


async def test_only_entries_that_should_get_customers_have_a_route(
    site: tuple[Network, Entries],
) -> None:
    network, entries = site
    await until(network.routes, "both announce", equals=set(WEBS), not_yet=RehearsalFailed)
    await network.answered("200")
    assert await as_nobody(network, "--groups=bird") == ""
    assert "Permission denied" in await as_nobody(network, "--clear-groups")

    await network.timed("drain", lambda: network.drain("web1"), "web2")
    await until(lambda: network.reports["web1"].announces, "it reports that", equals=False)
    await network.timed("undrain", network.drain, *WEBS)
    await until(lambda: network.reports["web1"].announces, "it reports that")

    withdrawals = network.withdrawals()
    assert withdrawals == 1
    await network.kill("web1 controller", "web1 app", "web2 app")
    await network.answered("503")
    del network.reports["web1"]
    await network.start("web1", "controller", *entries["web1"].command())
    await until(lambda: "web1" in network.reports and network.reports["web1"].announces)
    assert (network.routes(), network.withdrawals()) == (set(WEBS), withdrawals)
    await network.start_app("web2")
    await network.answered("200")

    await network.timed("HAProxy is gone", lambda: network.kill("web1 haproxy"), "web2")
    await network.timed("it is back", lambda: start_haproxy(network, entries, "web1"), *WEBS)
    await network.timed("a silent machine", lambda: network.lab.isolate_host("web1"), "web2")

    await network.kill("web2 controller", "web2 haproxy")
    assert network.routes() == {"web2"}
    withdraw = "-m", "flightmode.daemon.withdraw", str(entries["web2"].directory)
    await network.start("web2", "withdraw", sys.executable, *withdraw)
    assert await network.running["web2 withdraw"].wait() == 0
    await until(network.routes, "the command of HAProxy's unit withdraws it", equals=set())
