"""The process that serves an agent's API: `python -m flightmode.daemon.api LINK`.

The agent starts it with one end of a socket pair, on which it reports that it has loaded.  It then
receives the listening socket, and snapshots of the agent's state.  It sends back the roster of the
proxies, and ends with the agent.
"""

import asyncio
import contextlib
import ctypes
import os
import signal
import socket
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import structlog

from flightmode.api.app import make_app
from flightmode.api.peers import ask_peers
from flightmode.api.routes.processes import Processes
from flightmode.api.server.admission import Door
from flightmode.api.server.auth import Access
from flightmode.api.server.https import ApiServer
from flightmode.api.state.evidence import Inbox
from flightmode.api.state.origins_report import follow_origins
from flightmode.api.state.proofs import follow_proofs
from flightmode.api.state.snapshot import Mirror, frame, next_frame
from flightmode.api.state.steward_files import Beside
from flightmode.config import Config, locations_of
from flightmode.config.app import app_machines
from flightmode.config.derive import api_url, list_database_nodes
from flightmode.config.replay import uses_origins
from flightmode.config.site import domain_of, entry_machines, site_of
from flightmode.daemon.api_child import Setup
from flightmode.daemon.dashboard import NodeOutside
from flightmode.daemon.drill_schedule import schedule_of
from flightmode.daemon.factories import build_key_reader, open_store
from flightmode.errors import FileMissing, FileUnsafe
from flightmode.machine.processes import provisioned_wall_s
from flightmode.model.contact import canonical
from flightmode.model.deputy import name_of_deputy
from flightmode.model.entry import is_covered, name_of_entry
from flightmode.model.member import OPERATOR
from flightmode.model.record import FILE as RECORD_FILE
from flightmode.parts.cache.api.report import follow_cache
from flightmode.parts.drills.api.routes import DrillSettings
from flightmode.parts.entry.api.reports import Entries
from flightmode.parts.entry.store.records import EntryRecords
from flightmode.parts.history.api.news import Changes
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.history.recorder.reader import Reader
from flightmode.pki import read_secret, server_context
from flightmode.pki.admissions import Admission, read_admissions
from flightmode.pki.passwords import API_TOKEN, HEARTBEAT_KEY
from flightmode.pki.tls_contexts import hasty_context
from flightmode.preflight.evidence import Expected
from flightmode.process.guarded_path import GuardedPath
from flightmode.signals import reset_signals
from flightmode.store.signed import SignedStore

_log = structlog.get_logger("api")

_LESS = 5
"""Its nice value relative to the agent, whose decisions come first."""
_BETWEEN_ROSTERS_S = 0.01
_PR_SET_PDEATHSIG = 1


def main() -> None:
    """Serve until the agent ends."""
    # Die with the agent even if frozen or busy, because the next agent needs the port.
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    os.nice(_LESS)
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    # systemd signals all processes of the unit.  This one ends when the agent closes the link.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    with socket.socket(fileno=int(sys.argv[1])) as link:
        link.sendall(b".")
        _, numbers, _, _ = socket.recv_fds(link, 1, 1)
        if numbers:  # Otherwise the agent ended before it needed an API.
            asyncio.run(_serve(link, socket.socket(fileno=numbers[0])))


async def _serve(link: socket.socket, listening: socket.socket) -> None:
    listening.setblocking(False)
    reader, writer = await asyncio.open_unix_connection(sock=link)
    with contextlib.suppress(EOFError):
        setup: Setup = await next_frame(reader)
        config, node = setup.config, setup.node
        places = locations_of(config, node)
        mirror = Mirror()
        etcd = open_store(config, node)
        store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
        access = access_of(config, _read_token(places.secrets_dir), places.secrets_dir)
        name = config.cluster.name
        beside = Beside(GuardedPath(places.state_dir, "steward"))
        processes = Processes(mirror.now_s, tuple(config.provision.apps))
        expected = expected_of(config, provisioned_wall_s())
        site, records = site_of(config), EntryRecords(store, name)
        entries = None if site is None else Entries(site, records, mirror.now_s, mirror.wall_s)
        inbox = Inbox(mirror.now_s, expected, entries)
        changes = Changes(node, mirror, inbox)
        to_peers = hasty_context(places.tls_dir)
        app = make_app(
            mirror,
            store,
            name,
            access,
            etcd.relay(name),
            beside,
            processes,
            inbox,
            secrets_dir=places.secrets_dir,
            drills=DrillSettings(config.backup.archive_every_s, schedule_of(config)),
            record=RecordRoutes(
                Reader(places.state_dir / RECORD_FILE, node, mirror.wall_s), changes
            ),
            outside=NodeOutside(config, node, to_peers),
        )
        tls = server_context(places.tls_dir, client_required=False)
        server = ApiServer(app, listening, tls, _door(config), access.knows)
        serving = asyncio.create_task(server.run())
        tasks = [asyncio.create_task(_beat(writer, serving, inbox, setup.beat_s))]
        peers = [api_url(config, each) for each in config.nodes if each != node]
        tasks.append(asyncio.create_task(ask_peers(inbox, peers, to_peers)))
        if entries is not None:
            tasks.append(asyncio.create_task(entries.follow()))
        if expected.has_cache:
            tasks.append(asyncio.create_task(follow_cache(inbox, store, name)))
        if expected.uses_origins:
            tasks.append(asyncio.create_task(follow_origins(inbox, store, name)))
        tasks.append(asyncio.create_task(follow_proofs(inbox, store, name)))
        try:
            while True:
                mirror.take(picture := await next_frame(reader))
                changes.see(picture.tales)
        finally:
            for task in tasks:
                task.cancel()
            server.stop()
            await serving
            await store.close()
            writer.close()


def _door(config: Config) -> Door:
    known = [node.host for node in config.nodes.values()]
    known += [app.host for app in config.provision.apps.values()]
    return Door.of(known, config.provision.api_clients)


def access_of(config: Config, token: str | None, secrets_dir: Path) -> Access:
    """Return the lists of those who may call this node."""
    try:
        admitted = read_admissions(secrets_dir)
    except (FileMissing, FileUnsafe) as failure:
        _log.error("no deputy is admitted", why=failure.message)
        admitted = dict.fromkeys(config.people, Admission(removed_wall_s=time.time()))
    people, databases = config.people.items(), list_database_nodes(config)
    return Access(
        token if config.api.token else None,
        names=frozenset((OPERATOR, *databases)),
        witnesses=frozenset(config.nodes).difference(databases),
        node_secret=_read_optional(secrets_dir, HEARTBEAT_KEY),
        has_public_status=config.api.public_status,
        deputies=frozenset(name_of_deputy(key) for key, each in people if each.deputy),
        owner=next((each.name or key for key, each in people if not each.deputy), "the owner"),
        apps=frozenset(config.provision.apps),
        fingerprints={
            name_of_deputy(key): frozenset(each.fingerprints) for key, each in admitted.items()
        },
        people={
            each.name or key: admitted.get(key, Admission()).removed_wall_s for key, each in people
        },
        entries=frozenset(map(name_of_entry, entry_machines(config))),
    )


def expected_of(config: Config, provisioned_s: float | None = None) -> Expected:
    """Return what should report on the customers.  `provision` gives every entry a proxy."""
    apps = {name: canonical(app.host) for name, app in config.provision.apps.items()}
    site = site_of(config)
    if site is not None and provisioned_s is not None:
        apps |= {each.name: canonical(each.host) for each in site.machines}
    hosts = {name: urlsplit(each.url).hostname or "" for name, each in config.websites.items()}
    return Expected(
        tuple(apps.items()),
        tuple(config.websites),
        config.alerts.background_roles,
        provisioned_s,
        tuple(
            name
            for name, host in hosts.items()
            if site and is_covered(domain_of(host), site.domains)
        ),
        has_cache=config.cache.memory_mb is not None,
        uses_origins=uses_origins(config),
        app_machines=() if provisioned_s is None else app_machines(config),
        workers=tuple(config.app.workers),
        run_once=config.app.run_once,
        provers=_list_provers(config),
    )


def _list_provers(config: Config) -> tuple[str, ...]:
    """Return the nodes to which `proof_duty.list_needs` gives a need."""
    site = site_of(config)
    steers = site is not None and (site.ttl_s is not None or site.floating is not None)
    if config.people or config.status_page.bucket:
        return tuple(config.nodes)
    return list_database_nodes(config) if steers or config.backup.kind is not None else ()


async def _beat(
    link: asyncio.StreamWriter, serving: asyncio.Task[None], inbox: Inbox, every_s: float
) -> None:
    """Send the roster after each change, and regularly as a sign of life.

    Without those signs, the agent replaces this process.
    """
    while not serving.done():
        inbox.roster_changed.clear()
        link.write(frame(inbox.roster()))
        # A proxy that floods this process must not keep the agent busy.
        await asyncio.sleep(_BETWEEN_ROSTERS_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(every_s):
                await inbox.roster_changed.wait()


def _read_token(secrets_dir: Path) -> str | None:
    return _read_optional(secrets_dir, API_TOKEN)


def _read_optional(secrets_dir: Path, name: str) -> str | None:
    """Read a secret.  Without the file, nothing that depends on it is accepted."""
    try:
        return read_secret(secrets_dir, name)
    except FileMissing:
        return None


if __name__ == "__main__":
    reset_signals()
    main()
