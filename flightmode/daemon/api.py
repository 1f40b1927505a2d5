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
import ssl
import sys
import time
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from flightmode.daemon.startup.cluster_only_aiohttp import import_aiohttp_without_public_authorities
from flightmode.daemon.startup.drop_annotations import drop_function_annotations
from flightmode.daemon.startup.plain_structlog import structlog

if __name__ == "__main__":
    drop_function_annotations()
    import_aiohttp_without_public_authorities()

from flightmode.alerts.rules.expectations import read_expectations
from flightmode.api.app import list_all_routes, make_app
from flightmode.api.fetch_missing_proxy_reports import poll_proxy_reports
from flightmode.api.hooks import ApiHooks, ApiNode
from flightmode.api.routes.alerts import AlertSources
from flightmode.api.routes.build_status_response import encode_status
from flightmode.api.routes.context import ApiContext
from flightmode.api.routes.process_releases import ProcessRoutes
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.connection_admission import ConnectionGate
from flightmode.api.server.https import ApiServer
from flightmode.api.state.agent_snapshot import AgentStateMirror, ApiSetup, encode_frame, read_frame
from flightmode.api.state.offline_alert_files import StewardFiles
from flightmode.api.state.service_proof_cache import poll_service_proofs
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.config import Config, locations_of
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.derived.derive_entry_site import entry_machines, normalize_domain, site_of
from flightmode.config.derived.derived_values import api_url, contacts_of, list_database_nodes
from flightmode.config.derived.detect_shared_proxy_user import describe_shared_user
from flightmode.daemon.archived_decisions import ArchivedDecisions
from flightmode.daemon.factories import build_key_reader, open_store, postgres_config
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.daemon.startup.tls_buffers import shrink_tls_buffers
from flightmode.errors import FileMissing, FileUnsafe
from flightmode.health.facts import ExpectedReporters, HealthHooks
from flightmode.hooks import load_all_hooks, load_hooks
from flightmode.machine.processes import provisioned_wall_s
from flightmode.model.cluster.member import OPERATOR
from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.model.hosts.deputy_certificate_names import deputy_common_name
from flightmode.model.monitoring.finding import Finding
from flightmode.model.monitoring.status import Status
from flightmode.model.web.entry import entry_common_name, is_covered_by_certificate
from flightmode.pki import read_secret
from flightmode.pki.browser_tls import BrowserTls
from flightmode.pki.ci_certificate_allowlist import read_unrevoked_ci_certificates
from flightmode.pki.deputy_certificate_allowlist import DeputyAdmission, read_admissions
from flightmode.pki.passwords import API_TOKEN, HEARTBEAT_KEY
from flightmode.pki.revoked_serials import REVOKED, read_shipped_serials
from flightmode.pki.tls_contexts import fast_client_context, fast_server_context
from flightmode.process.background_tasks import start_lasting_task
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.signals import reset_signals
from flightmode.store.signed_store import SignedStore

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
    shrink_tls_buffers()
    configure_json_logging()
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
        setup: ApiSetup = await read_frame(reader)
        config, node = setup.config, setup.node
        places = locations_of(config, node)
        mirror = AgentStateMirror()
        etcd = open_store(config, node, fast_client_context)
        store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
        access = build_access_control(config, _read_token(places.secrets_dir), places.secrets_dir)
        name = config.cluster.name
        steward_files = StewardFiles(GuardedPath(places.state_dir, "steward"))
        processes = ProcessRoutes(mirror.now_s, tuple(config.provision.apps))
        expected = expected_reporters(config, provisioned_wall_s())
        inbox = ReportInbox(mirror.now_s, expected)
        api = ApiContext(mirror, AlertSources(store, name, steward_files), inbox)
        api.pace = read_expectations(config, has_heartbeat=False).pace
        api.requires_backups = config.backup.required
        peers, to_peers = (
            [api_url(config, each) for each in config.nodes if each != node],
            fast_client_context(places.tls_dir),
        )
        api.ask_nodes = partial(ask_nodes, config, to_peers)
        api.read_archived_decisions = ArchivedDecisions(places.state_dir).read
        start_parts(api, ApiNode(config, node, peers, to_peers, lambda: postgres_config(config, node)))
        routes = list_all_routes(api, access, etcd.make_proxy_relay(name), processes, places.secrets_dir)
        app = make_app(routes, mirror, access)
        tls = fast_server_context(places.tls_dir)
        for_browsers = BrowserTls(places.tls_dir).current_context
        server = ApiServer(
            app, listening, tls, _build_connection_gate(config), access.is_known_certificate, for_browsers
        )
        serving = asyncio.create_task(server.run())
        serving.add_done_callback(lambda _: writer.close())  # A failed server ends this process, with its reason.
        tasks = [start_lasting_task(partial(_send_roster_to_agent, writer, serving, inbox, setup.beat_s))]
        tasks.append(start_lasting_task(partial(poll_proxy_reports, inbox, peers, to_peers)))
        tasks += [start_lasting_task(run) for part in api.parts for run in part.tasks]
        tasks.append(start_lasting_task(partial(poll_service_proofs, inbox, store, name)))
        try:
            while True:
                mirror.apply_snapshot(snapshot := await read_frame(reader))
                for part in api.parts:
                    part.observe_agent(snapshot.tales)
        finally:
            for task in tasks:
                task.cancel()
            server.stop()
            await serving
            await store.close()
            writer.close()


async def ask_nodes(config: Config, tls: ssl.SSLContext, status: Status) -> list[Finding]:
    """Ask each node with the code of `flightmode status`, so that the metrics agree with it."""
    # Imported here, because only a node whose metrics are read needs them.
    from flightmode.operations.clients.api import ClusterClient
    from flightmode.operations.status import fetch_node_concerns

    async with ClusterClient(contacts_of(config), tls) as cluster:
        return await fetch_node_concerns(cluster, encode_status(status), calls_people=bool(config.people))


def start_parts(api: ApiContext, node: ApiNode) -> None:
    """Add every part to `api`.  One that flightmode.toml does not use only keeps its routes."""
    used = load_hooks(ApiHooks, node.config)
    api.parts += [
        each.start(api, node) if each in used else each.start_unused(api) for each in load_all_hooks(ApiHooks)
    ]


def _build_connection_gate(config: Config) -> ConnectionGate:
    known = [node.host for node in config.nodes.values()]
    known += [app.host for app in config.provision.apps.values()]
    return ConnectionGate.from_addresses(known, config.provision.api_clients)


def build_access_control(config: Config, token: str | None, secrets_dir: Path) -> AccessControl:
    """Return the lists of those who may call this node."""
    try:
        admitted = read_admissions(secrets_dir)
    except (FileMissing, FileUnsafe) as failure:
        _log.error("no deputy is admitted", why=failure.message)
        admitted = dict.fromkeys(config.people, DeputyAdmission(removed_wall_s=time.time()))
    people, databases = config.people.items(), list_database_nodes(config)
    return AccessControl(
        token if config.api.token else None,
        names=frozenset((OPERATOR, *databases)),
        witnesses=frozenset(config.nodes).difference(databases),
        node_secret=_read_optional_secret(secrets_dir, HEARTBEAT_KEY),
        has_public_status=config.api.public_status,
        deputies=frozenset(deputy_common_name(key) for key, each in people if each.deputy),
        owner=next((each.name or key for key, each in people if not each.deputy), "the owner"),
        apps=frozenset(config.provision.apps),
        fingerprints={deputy_common_name(key): frozenset(each.fingerprints) for key, each in admitted.items()},
        people={each.name or key: admitted.get(key, DeputyAdmission()).removed_wall_s for key, each in people},
        entries=frozenset(map(entry_common_name, entry_machines(config))),
        read_revoked=lambda: read_shipped_serials(secrets_dir / REVOKED),
        read_ci_fingerprints=partial(_read_ci_fingerprints, secrets_dir),
    )


def _read_ci_fingerprints(secrets_dir: Path) -> dict[str, str]:
    """Return the admitted certificates of CI.  A list that can't be read admits none."""
    try:
        return {name: listed.fingerprint for name, listed in read_unrevoked_ci_certificates(secrets_dir).items()}
    except (FileMissing, FileUnsafe) as failure:
        _log.error("no secret for CI is admitted", why=failure.message)
        return {}


def expected_reporters(config: Config, provisioned_s: float | None = None) -> ExpectedReporters:
    """Return what should report on the customers.  `provision` gives every entry a proxy."""
    apps = {name: canonical_host(app.host) for name, app in config.provision.apps.items()}
    site = site_of(config)
    if site is not None and provisioned_s is not None:
        apps |= {each.name: canonical_host(each.host) for each in site.machines}
    hosts = {name: urlsplit(each.url).hostname or "" for name, each in config.websites.items()}
    return ExpectedReporters(
        tuple(apps.items()),
        tuple(config.websites),
        config.alerts.background_roles,
        provisioned_s,
        tuple(
            name
            for name, host in hosts.items()
            if site and is_covered_by_certificate(normalize_domain(host), site.domains)
        ),
        uses_server_library=config.proxy.server_library,
        app_machines=() if provisioned_s is None else app_machines(config),
        workers=tuple(config.app.workers),
        run_once=config.app.run_once,
        provers=_list_nodes_with_proofs(config),
        hooks=load_hooks(HealthHooks, config),
        shared_proxy="" if provisioned_s is None else describe_shared_user(config),
    )


def _list_nodes_with_proofs(config: Config) -> tuple[str, ...]:
    """Return the nodes to which `service_proof_duty.list_required_services` gives a need."""
    site = site_of(config)
    steers = site is not None and (site.ttl_s is not None or site.floating is not None)
    if config.people or config.status_page.bucket:
        return tuple(config.nodes)
    return list_database_nodes(config) if steers or config.backup.kind is not None else ()


async def _send_roster_to_agent(
    link: asyncio.StreamWriter, serving: asyncio.Task[None], inbox: ReportInbox, every_s: float
) -> None:
    """Send the roster after each change, and regularly as a sign of life.

    Without those signs, the agent replaces this process.
    """
    while not serving.done():
        inbox.roster_changed.clear()
        link.write(encode_frame(inbox.proxy_roster()))
        # A proxy that floods this process must not keep the agent busy.
        await asyncio.sleep(_BETWEEN_ROSTERS_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(every_s):
                await inbox.roster_changed.wait()


def _read_token(secrets_dir: Path) -> str | None:
    return _read_optional_secret(secrets_dir, API_TOKEN)


def _read_optional_secret(secrets_dir: Path, name: str) -> str | None:
    """Read a secret.  Without the file, nothing that depends on it is accepted."""
    try:
        return read_secret(secrets_dir, name)
    except FileMissing:
        return None


if __name__ == "__main__":
    reset_signals()
    main()
