"""The setup that `test_cli_over_https.py` shares with other tests."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import tomlkit

from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.api.state.offline_alert_files import StewardFiles
from flightmode.config import parse_config
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.errors.base import LossPreview
from flightmode.model.cluster.cluster_state import (
    ClusterRequest,
    CommitMode,
    RequestKind,
    RequestOutcome,
)
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.pki import CertificateAuthority, server_context
from flightmode.store import codec, keys
from flightmode.store.port import Delete, Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.commands import Ran
from tests.unit.commands import flightmode as run_command
from tests.unit.views import STATE, WALL_S, member, seen, store, view
from tests.wait import WAIT_S

NODES = ("ams", "fra", "wit")


class Nodes:
    """Three nodes' APIs on one store, and a fake leader that finishes requests."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.toml = directory / "flightmode.toml"
        self.memory = MemoryCluster()
        self.faces = {name: Face(view(name)) for name in NODES}
        self.answers: dict[RequestKind, tuple[bool, str]] = {}
        self.preview: LossPreview | None = None
        self.case = ""
        self.asked: list[ClusterRequest] = []
        self._sockets = {name: bind("127.0.0.1", 0) for name in NODES}
        self._write_files()
        self._ready, self._done = threading.Event(), asyncio.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))

    def _write_files(self) -> None:
        authority = CertificateAuthority.create("main")
        nodes = {}
        spare = iter(range(1, 65535))
        for name in NODES:
            port = self._sockets[name].getsockname()[1]
            kind = "witness" if name == "wit" else "database"
            nodes[name] = {"kind": kind, "host": "127.0.0.1", "api_port": port}
            taken = [sock.getsockname()[1] for sock in self._sockets.values()]
            for key in ("postgres_port", "etcd_client_port", "etcd_peer_port", "heartbeat_port"):
                nodes[name][key] = next(p for p in spare if p not in taken)
            authority.issue_node(name, ["127.0.0.1"]).save(self.directory / name, "node")
        authority.issue_client("operator").save(self.directory / "operator", "client")
        tables = {"nodes": nodes, "tls": {"directory": "{node}"}, "backup": {"required": False}}
        text = render_sample_config({"cluster": {"name": "main"}, **tables})
        parse_config(text)
        self.toml.write_text(text.replace('"{node}"', '"nothing"'))

    def __enter__(self) -> Nodes:
        self._thread.start()
        assert self._ready.wait(WAIT_S)
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._done.set)
        self._thread.join(WAIT_S)
        assert not self._thread.is_alive()

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        servers = []
        for name, face in self.faces.items():
            beside = StewardFiles(self.directory / name)
            access = AccessControl(TOKEN, NAMES)
            app = make_app(face, MemoryStore(self.memory), "main", access, steward_files=beside)
            tls = server_context(self.directory / name, client_required=False)
            servers.append(ApiServer(app, self._sockets[name], tls))
        tasks = [asyncio.create_task(each.run()) for each in servers]
        leader = asyncio.create_task(self._lead())
        self._ready.set()
        await self._done.wait()
        leader.cancel()
        with suppress(asyncio.CancelledError):
            await leader
        for each in servers:
            each.stop()
        await asyncio.gather(*tasks)

    async def _lead(self) -> None:
        """Finish each request whose kind is in `answers`, as the executor does."""
        own = MemoryStore(self.memory)
        prefix = keys.requests_prefix("main")
        async for _ in own.watch(prefix, 1):
            for key, entry in (await own.read(prefix)).entries.items():
                request = codec.load(ClusterRequest, entry.value)
                self.asked.append(request)
                if request.kind in self.answers:
                    await self._end(own, key, request)

    def write(self, *puts: Put) -> None:
        """Write to the store in the servers' thread, because the store is not thread-safe."""
        commit = MemoryStore(self.memory).commit((), puts)
        asyncio.run_coroutine_threadsafe(commit, self._loop).result(WAIT_S)

    async def _end(self, own: MemoryStore, key: str, request: ClusterRequest) -> None:
        ok, why = self.answers[request.kind]
        if ok and request.kind in (RequestKind.SWITCHOVER, RequestKind.FAILOVER):
            self.let_lead(request.node or "fra")
        outcome = RequestOutcome(
            request.id, request.kind, request.node, ok, why, WALL_S, case=self.case, preview=self.preview
        )
        event = keys.request_outcome("main", request.kind, request.node)
        await own.commit((), (Delete(key), Put(event, codec.dump(outcome))))

    def let_lead(self, name: str) -> None:
        """Make all nodes see that this node leads a new term."""
        state = replace(STATE, term=5, leader=name, mode=CommitMode.SOLO, sync=(), reason="asked for")
        run = member("fra", run=PostgresRunState.PRIMARY, term=5, streaming=False, following=None)
        about = store(seen(member("ams", run=PostgresRunState.STOPPED, term=5)), seen(run), state=state)
        for node in NODES:
            self.faces[node].view = view(node, store=about)
        lifted = replace(view("ams").fence, term=5, lifted=True)
        self.faces["fra"].view = view("fra", store=about, server=view("ams").server, fence=lifted)

    def see(self, **changes: object) -> None:
        """Make all nodes see a store with these changes."""
        for node in NODES:
            self.faces[node].view = view(node, store=store(**changes))  # type: ignore[arg-type]


@dataclass
class Shell:
    nodes: Nodes
    capsys: pytest.CaptureFixture[str]

    def __call__(self, verb: str, *words: object) -> Ran:
        return run_command(self.capsys, verb, "--config", self.nodes.toml, *words)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with Nodes(tmp_path) as running:
        yield running


@pytest.fixture
def shell(nodes: Nodes, capsys: pytest.CaptureFixture[str]) -> Shell:
    return Shell(nodes, capsys)


ALONE = replace(STATE, mode=CommitMode.SOLO, sync=())


def let_be_off(nodes: Nodes, name: str, port: int) -> None:
    document = tomlkit.parse(nodes.toml.read_text())
    document["nodes"][name]["api_port"] = port  # type: ignore[index]
    nodes.toml.write_text(tomlkit.dumps(document))
