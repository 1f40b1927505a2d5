"""Hosts for a Django site, with a DNS provider and an ACME authority in their network."""

import asyncio
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

import tomlkit

from bench.harness.ports import free_port
from bench.web import web_site
from bench.web.web_customers import Customers, Door, summary
from bench.web.web_site import DOMAIN
from chaos.knot import Knot, real_knot
from chaos.pebble import Pebble, real_pebble
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.parts.entry.state.node_requests import fetch_overview
from flightmode.pki import CertificateAuthority
from flightmode.pki.private_files import write_private
from hosts.commands import run
from hosts.image import CACHE, image_with_packages, made_once
from hosts.installation import installation
from hosts.machine import Disk
from hosts.release_layer import release_layer
from tests.hosts.machines import NODES, Founder, Ran, booted
from tests.wait import until_blocking

ENTRIES = ("ams", "fra")
TTL_S = 10
GENEROUS_S = 120.0
LIFETIME_S = 240
"""The authority issues certificates with this lifetime, so that the story sees renewals."""
OLD_SERVER = "127.0.0.1"
"""In DNS before the move.  No customer is sent there."""

OLD_DJANGO = "django==5.2.20"
"""The newest that an application can run on Debian 12's Python."""
_PYTHON = "/opt/flightmode/current/bin/python3"
"""It has psycopg."""
_PSQL = "runuser -u postgres -- psql -h /run/flightmode/postgres -At"
_UNIT = """[Service]
DynamicUser=yes
WorkingDirectory=/opt/shop
RuntimeDirectory=shop
Environment=PYTHONPATH=/opt/shop/lib HOME=/run/shop SHOP_MACHINE=%H
Environment="SHOP_DATABASE=host=127.0.0.1 port=6432 dbname=ledger user=app password={password}"
ExecStart={command}
Restart=always

[Install]
WantedBy=multi-user.target
"""


def commands(page: Path = web_site.PAGE) -> list[str]:
    """List the page's commands for the founder's own computer, each once."""
    typed = [line for block in web_site.blocks("", page) for line in block.splitlines()]
    named = re.findall(r"`(flightmode [^`]+)`", web_site.prose(page))
    return [each for each in dict.fromkeys((*typed, *named)) if not each.startswith("gunicorn ")]


def until_served(customers: Customers) -> None:
    now_s = time.monotonic()
    until_blocking(lambda: customers.are_served(now_s), "every customer is served", GENEROUS_S)


def undisturbed(customers: Customers, since_s: float, what: str) -> str:
    """Assert that no request has failed since that moment, and describe the requests."""
    until_served(customers)
    requests = customers.since(since_s)
    assert [each for each in requests if each.failure] == [], what
    return f"{what}: {summary(requests)}"


@dataclass(frozen=True)
class Shop:
    """The founder, the servers around the cluster, and the page's commands."""

    me: Founder
    knot: Knot
    pebble: Pebble
    seller: CertificateAuthority
    """It has issued the old server's certificate."""
    page: Path
    left: set[str]
    """The page's commands that have not run yet."""

    @property
    def door(self) -> Door:
        trust = self.pebble.trust()
        trust.load_verify_locations(cadata=self.seller.pem.decode())
        return Door((self.knot.address, self.knot.port), trust)

    def address(self, machine: str) -> str:
        return self.me.hosts.machines[machine].address

    def published(self) -> set[str]:
        """Ask the name server for the site's addresses."""
        return set(self.knot.lookup(DOMAIN)[0])

    def types(self, line: str, machine: str = "ams", *, exits: int | None = 0) -> Ran:
        """Run a `flightmode` command of the page, for that machine in place of `ams`."""
        _, *words = shlex.split(self.of_the_page(line, {"ams": machine}))
        ran = self.me.types(*words, "--config", str(self.me.toml))
        assert exits in (None, ran.status), ran.out
        return ran

    def in_shell(self, line: str, examples: Mapping[str, str]) -> None:
        """Run a command of the page in a shell, beside the cluster's directory."""
        argv = ["sh", "-ec", self.of_the_page(line, examples)]
        subprocess.run(argv, check=True, cwd=self.me.home.parent, timeout=60)

    def of_the_page(self, line: str, examples: Mapping[str, str]) -> str:
        """Return a command of the page with our values, and note that it has run."""
        assert line in commands(self.page), f"{line}: not on the page"
        self.left.discard(line)
        for example, ours in examples.items():
            line = line.replace(example, ours)
        return line

    def describes(self, **entry: str) -> None:
        """Append the page's settings, with the lab's servers in place of the public ones."""
        (text,) = web_site.blocks("toml", self.page)
        page = tomlkit.parse(text).unwrap()
        page["entry"] |= {**entry, "acme_directory": self.pebble.directory}
        if self.me.hosts.machines.keys() == set(NODES):
            page.pop("provision", None)
        for name, machine in page.get("provision", {}).get("apps", {}).items():
            machine["host"] = self.address(name)
        page["entry"]["dns"] |= {**self.knot.settings, "ttl_s": TTL_S}
        self.me.toml.write_text(f"{self.me.toml.read_text()}\n{tomlkit.dumps(page)}")
        write_private(self.me.home / "secrets" / "entry-ca", self.pebble.roots + self.seller.pem.decode())

    def deploys(self) -> None:
        """Create the site's table, and start the page's gunicorn as a service on both machines."""
        self.me.make_database()
        self.sql(f"SET ROLE app; {'; '.join(web_site.SCHEMA)}")
        command = shlex.join(web_site.gunicorn(_PYTHON))
        for name in ENTRIES:
            root = self.me.hosts.machines[name].root
            web_site.write_site(root / "opt/shop")
            unit = _UNIT.format(command=command, password=self.me.password())
            (root / "etc/systemd/system/shop.service").write_text(unit)
            self.me.hosts.ssh(name, "systemctl enable --now shop")

    def sql(self, statement: str, database: str = "ledger") -> list[str]:
        command = f"{_PSQL} {database} -c {shlex.quote(statement)}"
        return self.me.hosts.ssh(self.me.primary, command).split()

    def overview(self) -> EntryOverview:
        """Ask the nodes what `flightmode entry` asks them, without starting a new Python."""

        async def ask() -> EntryOverview:
            here = QuickConfig(self.me.toml)
            async with operator_client(here, here.find_operator_cert(None, None)) as cluster:
                return await fetch_overview(cluster)

        return asyncio.run(ask())

    def until(self, holds: Callable[[EntryOverview], object], what: str, within_s: float) -> None:
        until_blocking(self.overview, what, within_s, holds=holds)

    def get(self, machine: str, path: str, **headers: str) -> tuple[int, dict[str, str], str]:
        """Ask that machine's entry, and return the status, the headers and the body."""
        link = self.door.connect(self.address(machine))
        try:
            link.request("GET", path, headers=headers)
            answer = link.getresponse()
            found = {name.lower(): value for name, value in answer.getheaders()}
            return answer.status, found, answer.read().decode()
        finally:
            link.close()

    def certificate_on(self, machine: str) -> bytes:
        """Return the verified certificate that this machine's entry serves."""
        link = self.door.connect(self.address(machine))
        try:
            return link.sock.getpeercert(binary_form=True)
        finally:
            link.close()


@contextmanager
def shop() -> Iterator[Shop]:
    """Make the lab of docs/how-to/web-traffic.md: three hosts, and a domain that is in use."""
    records = [f"shop {TTL_S} A {OLD_SERVER}", "shop 3600 MX 10 mail"]
    with lab(web_site.PAGE, NODES, _libraries(), records, LIFETIME_S) as site:
        yield site


@contextmanager
def new_shop() -> Iterator[Shop]:
    """Like `shop`, but the domain has no record yet, and no certificate comes near its end."""
    with lab(web_site.PAGE, NODES, _libraries(), (), 90 * 86400) as site:
        yield site


@contextmanager
def lab(
    page: Path, machines: Sequence[str], layer: Path, records: Sequence[str], lifetime_s: int, *, syncs: bool = False
) -> Iterator[Shop]:
    """Boot hosts with that layer, and start the DNS provider and the authority beside them."""
    installed, image = installation(), image_with_packages()
    layers = (layer, release_layer(installed, image), image)
    disks = dict.fromkeys(machines, Disk(layers, syncs))
    with lab_of(page, disks, installed.environment(), records, lifetime_s) as site:
        yield site


@contextmanager
def lab_of(
    page: Path, disks: Mapping[str, Disk], environment: Mapping[str, str], records: Sequence[str], lifetime_s: int
) -> Iterator[Shop]:
    """Like `lab`, with any disks, and with that environment for the founder's commands."""
    with ExitStack() as stack:
        hosts = stack.enter_context(booted(disks))
        room, here = hosts.scratch_dir, hosts.entrance
        knot = stack.enter_context(real_knot(room, free_port(), address=here, records=records))
        pebble = stack.enter_context(
            real_pebble(room / "pebble", dns=(here, knot.port), address=here, lifetime_s=lifetime_s)
        )
        me = Founder(hosts, room / "cluster", environment)
        yield Shop(me, knot, pebble, CertificateAuthority.create("seller"), page, set(commands(page)))


def _libraries() -> Path:
    """Return a layer with Django and gunicorn for Debian 12's Python."""
    wanted = (OLD_DJANGO, f"gunicorn=={version('gunicorn')}")

    def make(draft: Path) -> None:
        options = ("-q", "--only-binary=:all:", "--python-version=3.11", "--no-compile")
        run(sys.executable, "-m", "pip", "install", *options, f"--target={draft / 'opt/shop/lib'}", *wanted)

    return made_once(CACHE, "-".join(("shop", *wanted)).replace("==", "-"), make)
