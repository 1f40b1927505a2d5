"""The secret for CI, against real APIs over TLS.  A folder stands in for each node's disk."""

import asyncio
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import tomlkit

from bench.harness.ports import free_port
from flightmode.api.server.auth import CallerKind
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.daemon.api import build_access_control
from flightmode.errors import HostUnreachable, NodeUnreachable
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.credentials.new_authority import create_authorities
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.credentials.renew_secrets import list_manual_secrets
from flightmode.operations.credentials.renewal_record import begin_record
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE, parse_ci_secret
from flightmode.pki import client_context, server_context, write_private
from flightmode.pki.app_certificates import renew_app_certificate
from flightmode.provision.credentials.secret_catalog import CI_SECRET
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.remote.port import RemoteCommandResult
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import Face
from tests.unit.api.apps import ENDPOINTS, make_app
from tests.unit.commands import Ran, flightmode
from tests.unit.views import view
from tests.wait import WAIT_S, until_blocking

DATABASES = ("ams", "fra")


@dataclass
class Disk:
    """A node's secrets, as SSH reaches them."""

    secrets: Path
    is_reachable: bool = True
    loses_writes: bool = False
    drafts: dict[str, bytes] = field(default_factory=dict)
    has_build_cache: bool = True

    async def put(self, path: str, content: bytes, **_: object) -> None:
        self.drafts[Path(path).stem] = content

    async def run(self, command: str) -> RemoteCommandResult:
        assert "restart" not in command
        if "distrusted-releases" in command:
            self.has_build_cache = False
            return RemoteCommandResult(0, "", "")
        if "mv -fT" not in command:
            revoked = self.secrets / "revoked-certificates"
            return RemoteCommandResult(0, revoked.read_text() if revoked.exists() else "", "")
        while self.drafts and not self.loses_writes:
            name, content = self.drafts.popitem()
            write_private(self.secrets / name, content)
        return RemoteCommandResult(0, "", "")


@dataclass
class Cluster:
    toml: Path
    disks: dict[str, Disk]
    capsys: pytest.CaptureFixture[str]

    @asynccontextmanager
    async def connect_to_hosts(self, _: object, hosts: Sequence[DesiredHost]) -> AsyncIterator[dict[str, Disk]]:
        for host in hosts:
            if not self.disks[host.name].is_reachable:
                raise HostUnreachable(f"{host.name}: no route to host")
        yield self.disks

    def ci(self, *words: str) -> Ran:
        return flightmode(self.capsys, "ci", *words, "--config", self.toml)

    def add(self, name: str) -> str:
        added = self.ci("add", name)
        assert added.status == 0, added.err
        return added.out


@pytest.fixture
def cluster(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    home = tmp_path / "cluster"
    machines = ("--database", "ams=10.0.0.1", "--database", "fra=10.0.0.2", "--witness", "wit=10.0.0.3")
    assert flightmode(capsys, "init", home, *machines).status == 0
    toml = home / "flightmode.toml"
    document: Any = tomlkit.parse(toml.read_text())
    sockets = {}
    for number, name in enumerate((*DATABASES, "wit"), 1):
        sockets[name] = bind(f"127.0.0.{number}", 0)
        document["nodes"][name]["host"], document["nodes"][name]["api_port"] = sockets[name].getsockname()
    toml.write_text(tomlkit.dumps(document))
    cluster_dir = load_cluster_dir(toml)
    issue_certificates(cluster_dir)
    disks = {name: Disk(shutil.copytree(home / "nodes" / name / "secrets", tmp_path / name)) for name in sockets}
    servers = []
    for name, disk in disks.items():
        access = build_access_control(cluster_dir.config, None, disk.secrets)
        app = make_app(Face(view(name)), MemoryStore(MemoryCluster()), "main", access)
        tls = server_context(home / "nodes" / name / "tls", client_required=False)
        servers.append(ApiServer(app, sockets[name], tls))

    async def serve() -> None:
        await asyncio.gather(*(server.run() for server in servers))

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    running = Cluster(toml, disks, capsys)
    monkeypatch.setattr("flightmode.cli.commands.ci.NETWORK", running)
    yield running
    for server in servers:
        loop.call_soon_threadsafe(server.stop)
    thread.join(WAIT_S)
    loop.close()


def ask_each_node(secret: str, path: str = "/status") -> list[int]:
    async def ask() -> list[int]:
        async with parse_ci_secret(secret).open_client() as client:
            return [(await client.get(node, path)).status for node in client.nodes]

    return asyncio.run(ask())


def test_a_secret_is_printed_once_and_is_revoked_alone(cluster: Cluster) -> None:
    added = cluster.ci("add", "github")
    other = cluster.add("gitlab")
    (secret,) = added.out.splitlines()
    assert ask_each_node(secret) == [200, 200]
    key = parse_ci_secret(secret).key_pair.splitlines()[-2]
    assert secret not in added.err
    assert not [
        path for path in cluster.toml.parents[1].rglob("*") if path.is_file() and key.encode() in path.read_bytes()
    ]

    assert cluster.ci("remove", "github").status == 0
    assert (ask_each_node(secret), ask_each_node(other)) == ([403, 403], [200, 200])
    assert [entry["name"] for entry in cluster.ci("list", "--json").json] == ["gitlab"]
    assert ask_each_node(cluster.add("github")) == [200, 200]
    assert ask_each_node(secret) == [403, 403]


def test_ci_gets_only_the_status_and_the_releases(cluster: Cluster) -> None:
    beyond_strangers = {
        endpoint.path
        for endpoint in ENDPOINTS
        if {CallerKind.CI, CallerKind.ANYBODY} & endpoint.list_callers(has_public_status=False) == {CallerKind.CI}
    }
    assert {path for path in beyond_strangers if not path.startswith("/releases")} == {"/status"}
    secret = cluster.add("github")
    for path in ("/alerts", "/metrics", "/backups", "/ci", "/dashboard"):
        assert ask_each_node(secret, path) == [403, 403]


@pytest.mark.slow
def test_redis_refuses_it_although_it_trusts_its_ca(cluster: Cluster, tmp_path: Path) -> None:
    home = cluster.toml.parent
    tls = home / "nodes/ams/tls"
    port = free_port()
    argv = ["redis-server", "--bind", "127.0.0.1", "--port", "0", "--tls-port", str(port), "--save", ""]
    argv += ["--tls-cert-file", f"{tls}/node.crt", "--tls-key-file", f"{tls}/node.key"]
    argv += ["--tls-ca-cert-file", f"{tls}/apps.crt", "--tls-auth-clients", "yes"]
    renew_app_certificate(home, "web")

    def ping(context: ssl.SSLContext) -> bytes:
        with (
            socket.create_connection(("127.0.0.1", port), WAIT_S) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as link,
        ):
            link.sendall(b"PING\r\n")
            return link.recv(100)

    def is_listening() -> bool:
        with socket.socket() as link:
            return link.connect_ex(("127.0.0.1", port)) == 0

    redis = subprocess.Popen(argv, cwd=tmp_path, stdout=subprocess.DEVNULL)
    try:
        until_blocking(is_listening, "Redis listens")
        assert ping(client_context(home / "apps/web/tls", "client")) == b"+PONG\r\n"
        with pytest.raises((ssl.SSLError, ConnectionError)):
            ping(parse_ci_secret(cluster.add("github")).build_tls_context())
    finally:
        redis.kill()
        redis.wait(WAIT_S)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("caller", ["ci", "owner"])
def test_a_deploy_takes_no_answer_from_postgres_on_the_apis_port(cluster: Cluster, tmp_path: Path, caller: str) -> None:
    secret = parse_ci_secret(cluster.add("github"))
    home = cluster.toml.parent
    of_postgres = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    of_postgres.load_cert_chain(home / "parts/ams/tls/server.crt", home / "parts/ams/tls/server.key")
    listening = bind("127.0.0.1", 0)
    access = build_access_control(load_cluster_dir(cluster.toml).config, None, tmp_path)
    server = ApiServer(
        make_app(Face(view("ams")), MemoryStore(MemoryCluster()), "main", access), listening, of_postgres
    )

    contacts = {"ams": NodeContact(*listening.getsockname())}

    def open_client() -> ClusterClient:
        if caller == "ci":
            return replace(secret, contacts=contacts).open_client()
        place = SimpleNamespace(path=cluster.toml, contacts=contacts, ssh_arguments=str)
        return operator_client(place, (home / "operator", "client"), None, DATABASES)

    async def ask() -> None:
        serving = asyncio.create_task(server.run())
        try:
            async with open_client() as client:
                await client.get("ams", "/status")
        finally:
            server.stop()
            await serving

    with pytest.raises(NodeUnreachable, match="not that of a database node's API"):
        asyncio.run(ask())


@pytest.mark.slow
def test_status_needs_only_the_secret(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SECRET_VARIABLE, cluster.add("github"))
    monkeypatch.chdir(cluster.disks["wit"].secrets)
    shown = flightmode(cluster.capsys, "status")
    assert shown.status == 0, shown.err
    assert "ams" in shown.out
    assert "are not checked" in shown.err
    assert flightmode(cluster.capsys, "status", "--json", "--node", "fra").json["node"] == "fra"
    assert "--strict needs" in flightmode(cluster.capsys, "status", "--strict").err

    assert cluster.ci("remove", "github").status == 0
    assert "was removed" in flightmode(cluster.capsys, "status").err
    assert flightmode(cluster.capsys, "status", "--json", "--config", cluster.toml).json["node"] == "ams"


@pytest.mark.slow_but_first
@pytest.mark.parametrize("fault", [{"is_reachable": False}, {"loses_writes": True}])
def test_remove_fails_until_every_node_refuses(cluster: Cluster, fault: dict[str, bool]) -> None:
    secret = cluster.add("github")
    healthy = cluster.disks["ams"]
    cluster.disks["ams"] = Disk(healthy.secrets, **fault)  # type: ignore[arg-type]
    failed = cluster.ci("remove", "github", "--json")
    assert (failed.out, failed.error["code"]) == ("", "FM874")
    assert failed.error["hint"].startswith("flightmode ci remove github")
    assert ask_each_node(secret) == [200, 403]

    cluster.disks["ams"] = healthy
    assert cluster.ci("remove", "github").status == 0
    assert ask_each_node(secret) == [403, 403]


@pytest.mark.slow
def test_remove_revokes_first_and_fails_until_every_machine_has_dropped_its_builds(cluster: Cluster) -> None:
    secret = cluster.add("github")
    apps = '[provision.apps.web]\nhost = "127.0.0.4"\n[app]\ncommand = "serve"\n'
    cluster.toml.write_text(f"{cluster.toml.read_text()}\n{apps}")
    issue_certificates(load_cluster_dir(cluster.toml))
    web = cluster.disks["web"] = Disk(cluster.toml.parent, is_reachable=False)
    failed = cluster.ci("remove", "github", "--json")
    assert failed.error["code"] == "FM874"
    assert "web: no route to host" in failed.error["message"]
    assert ask_each_node(secret) == [403, 403]

    web.is_reachable = True
    assert cluster.ci("remove", "github").status == 0
    assert not web.has_build_cache


@pytest.mark.slow
def test_a_failed_add_prints_no_secret_and_can_be_repeated(cluster: Cluster) -> None:
    cluster.disks["fra"].is_reachable = False
    failed = cluster.ci("add", "github")
    assert (failed.status, failed.out) == (69, "")
    cluster.disks["fra"].is_reachable = True
    assert ask_each_node(cluster.add("github")) == [200, 200]


@pytest.mark.slow
def test_wrong_names_change_nothing(cluster: Cluster) -> None:
    secret = cluster.add("github")
    for words in (("add", "github"), ("add", "Git Hub"), ("remove", "githbu")):
        refused = cluster.ci(*words)
        assert refused.status != 0
        assert refused.out == ""
    assert ask_each_node(secret) == [200, 200]


@pytest.mark.slow
def test_an_outdated_directory_does_not_admit_a_removed_secret_again(cluster: Cluster, tmp_path: Path) -> None:
    secret = cluster.add("github")
    outdated = shutil.copytree(cluster.toml.parent, tmp_path / "outdated")
    assert cluster.ci("remove", "github").status == 0
    cluster.toml = outdated / "flightmode.toml"
    assert "missed" in cluster.ci("add", "gitlab").err
    assert ask_each_node(secret) == [403, 403]


def test_a_damaged_list_admits_nobody(cluster: Cluster) -> None:
    secret = cluster.add("github")
    write_private(cluster.disks["ams"].secrets / "ci-certificates", "{")
    assert ask_each_node(secret) == [403, 200]


@pytest.mark.slow
def test_provision_brings_the_list_to_database_nodes_without_a_restart(cluster: Cluster) -> None:
    cluster.add("github")
    cluster_dir = load_cluster_dir(cluster.toml)
    restarts = {
        name: [file.restarts for file in load_desired_host(cluster_dir, name).files if "ci-certificates" in file.path]
        for name in cluster.disks
    }
    assert restarts == {"ams": [()], "fra": [()], "wit": []}


@pytest.mark.slow
def test_only_a_new_ca_outdates_a_secret(cluster: Cluster) -> None:
    cluster_dir = load_cluster_dir(cluster.toml)
    assert CI_SECRET not in list_manual_secrets(cluster_dir)
    cluster.add("github")
    assert CI_SECRET in list_manual_secrets(cluster_dir)
    issue_certificates(cluster_dir)
    assert "earlier CA" not in cluster.ci("list").out
    create_authorities(cluster_dir, begin_record(cluster_dir.home))
    assert "earlier CA" in cluster.ci("list").out
