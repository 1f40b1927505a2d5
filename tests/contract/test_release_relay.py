"""The way from a conductor to a runner, through the real API server and with real certificates."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from flightmode.api.app import make_app
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.api.state.agent_snapshot import AgentStateMirror
from flightmode.config import parse_config
from flightmode.errors import HostUnreachable
from flightmode.model.node_users import PROXY_UNIT_NAME
from flightmode.node_client import NodeApiClient, NodeReply
from flightmode.parts.app.machines.runner import paths, relay, serve, verified_client
from flightmode.parts.app.machines.runner.relay import open_relay
from flightmode.parts.app.machines.runner.routes import RunnerRoutes
from flightmode.parts.app.machines.runner.serve import serve_steps
from flightmode.parts.app.machines.runner.wake import RunnerWaker
from flightmode.pki import CertificateAuthority, client_context, server_context
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.private_files import APPS, write_private
from flightmode.pki.revoked_serials import REVOKED, render_serials
from flightmode.pki.runner_token import derive_runner_token
from flightmode.remote.port import RemoteCommandResult
from tests.wait import WAIT_S

HOST = "127.0.0.1"
NODES = ("ams", "fra")
NODE_SECRET = "shared"


async def wait_until(is_true: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not is_true():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


class Bed:
    """Two nodes' APIs, and the files of all machines.  A step echoes its stdin, and may wait for `gate`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.started: list[str] = []
        self.gate = asyncio.Event()
        self.tasks: list[asyncio.Task[Any]] = []
        self.servers: dict[str, asyncio.Task[None]] = {}
        self.routes: dict[str, RunnerRoutes] = {}
        self.sockets = {node: bind(HOST, 0) for node in NODES}
        self.ports = {node: listening.getsockname()[1] for node, listening in self.sockets.items()}
        nodes = "".join(
            f'[nodes.{node}]\nhost = "{HOST}"\napi_port = {port}\npostgres_port = {number}1\n'
            f"etcd_client_port = {number}2\netcd_peer_port = {number}3\nheartbeat_port = {number}4\n"
            for number, (node, port) in enumerate({**self.ports, "wit": 2000}.items(), 200)
        )
        config = parse_config(f'[cluster]\nname = "main"\n{nodes}kind = "witness"\n')
        self.config = config.model_copy(
            update={
                "tls": config.tls.model_copy(update={"directory": home / "{node}"}),
                "secrets": config.secrets.model_copy(update={"directory": home}),
                "app": config.app.model_copy(update={"command": "serve"}),
            }
        )
        cluster = CertificateAuthority.create("main")
        apps = CertificateAuthority.create("main applications")
        for node in (*NODES, "wit"):
            cluster.issue_node(node, [HOST]).save(home / node, "node")
            (home / node / APPS).write_bytes(apps.pem)
        cluster.issue_server("ams", [HOST]).save(home / "postgres", "node")
        cluster.issue_node("ams", [HOST]).save(home / "replaced", "node")
        cluster.issue_client("operator").save(home / "operator", "client")
        for directory, name, unit in (("web", "web", ""), ("web2", "web2", ""), ("pooler", "ams", PROXY_UNIT_NAME)):
            replace(apps.issue_client(name, unit=unit), authority=cluster.pem).save(home / directory, "client")
            (home / directory / APPS).write_bytes(apps.pem)

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self.tasks.append(asyncio.create_task(work))
        return self.tasks[-1]

    def start_api(self, node: str, certificate: str = "") -> None:
        hosts = frozenset(("web", "web2"))
        names = frozenset(("operator", *NODES))
        access = AccessControl(None, names, apps=hosts, witnesses=frozenset(("wit",)), node_secret=NODE_SECRET)
        self.routes[node] = RunnerRoutes()
        app = make_app(self.routes[node].list_routes(), AgentStateMirror(), access)
        tls = server_context(self.home / (certificate or node), client_required=False)
        listening = self.sockets.pop(node, None) or bind(HOST, self.ports[node])
        self.servers[node] = self.start(ApiServer(app, listening, tls).run())

    async def stop_api(self, node: str) -> None:
        await stop(self.servers.pop(node))

    def start_runner(self, machine: str = "web", idle_s: float = serve.IDLE_S) -> asyncio.Task[Any]:
        return self.start(serve_steps(self.config, machine, self.execute, idle_s))

    async def execute(self, step: Mapping[str, Any], stdin: bytes | None) -> RemoteCommandResult:
        self.started.append(step["name"])
        if step.get("waits"):
            await self.gate.wait()
        return RemoteCommandResult(3, "no stdin" if stdin is None else stdin.decode("latin-1"), step["name"])

    async def ask(self, holder: str, path: str, body: bytes | None = None, token_of: str = "") -> NodeReply:
        """Ask with the holder's certificate, and with the token of a machine's runner."""
        token = derive_runner_token(NODE_SECRET, token_of or holder)
        tls = client_context(self.home / holder, "node" if holder in self.config.nodes else "client")
        async with NodeApiClient(lambda: tls, read_token=lambda: token) as client:
            (reply,) = await client.all([f"https://{HOST}:{self.ports['ams']}{path}"], WAIT_S, body)
        return reply


async def stop(task: asyncio.Task[Any]) -> None:
    task.cancel()
    await asyncio.wait({task})


@pytest_asyncio.fixture
async def bed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Bed]:
    write_private(tmp_path / "runner-token", derive_runner_token(NODE_SECRET, "web"))
    monkeypatch.setattr(verified_client, "RUNNER_TOKEN", str(tmp_path / "runner-token"))
    bed = Bed(tmp_path)
    for node in NODES:
        bed.start_api(node)
    yield bed
    for task in reversed(bed.tasks):
        await stop(task)


@pytest.mark.slow
@pytest.mark.parametrize("machine", ["web", "fra"])
async def test_steps_and_results_arrive_whole(bed: Bed, machine: str) -> None:
    bed.start_runner(machine)
    large = random.Random(1).randbytes(20_000_000)
    async with open_relay(bed.config, "ams") as opened:
        link = await opened.connect(machine)
        assert await link.perform({"name": "é\udc80"}) == RemoteCommandResult(3, "no stdin", "é\udc80")
        assert await link.perform({"name": ""}, b"") == RemoteCommandResult(3, "", "")
        result = await link.perform({"name": "x" * 200_000}, large)
    assert result == RemoteCommandResult(3, large.decode("latin-1"), "x" * 200_000)


@pytest.mark.slow
async def test_a_step_passes_one_that_outlasts_the_limit_of_silence(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "SILENT_S", 1.5)
    monkeypatch.setattr(serve, "_WAIT_S", 0.05)
    bed.start_runner()
    async with open_relay(bed.config, "ams") as opened:
        link = await opened.connect("web")
        slow = bed.start(link.perform({"name": "slow", "waits": True}))
        await wait_until(lambda: bed.started)
        assert (await link.perform({"name": "quick"})).err == "quick"
        ended, _ = await asyncio.wait({slow}, timeout=2)
        assert not ended
        bed.gate.set()
        assert (await slow).err == "slow"


async def test_lost_answers_neither_lose_nor_repeat_a_step(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    post = NodeApiClient.post
    seen: set[bytes] = set()

    async def lose_each_first_answer(client: NodeApiClient, url: str, body: bytes, within_s: float) -> NodeReply:
        reply = await post(client, url, body, within_s)
        if url.endswith("/calls") and body not in seen:
            seen.add(body)
            return NodeReply(0, b"", "lost")
        return reply

    monkeypatch.setattr(NodeApiClient, "post", lose_each_first_answer)
    bed.start_runner()
    stdin = random.Random(2).randbytes(paths.INPUT_CHUNK_BYTES + 1)
    async with open_relay(bed.config, "ams") as opened:
        result = await (await opened.connect("web")).perform({"name": "once"}, stdin)
    assert result.out == stdin.decode("latin-1")
    assert bed.started == ["once"]


@pytest.mark.slow
async def test_the_api_stops_at_once_and_a_step_outlives_that(bed: Bed) -> None:
    bed.start_runner()
    async with open_relay(bed.config, "ams") as opened:
        step = bed.start((await opened.connect("web")).perform({"name": "once", "waits": True}))
        await wait_until(lambda: bed.started)
        began_s = time.monotonic()
        await bed.stop_api("ams")
        assert time.monotonic() - began_s < 0.9, "the server has waited for its grace period"
        bed.gate.set()
        bed.start_api("ams")
        assert (await step).err == "once"
    assert bed.started == ["once"]


@pytest.mark.slow
async def test_the_next_conductor_waits_for_the_step_of_a_dead_one(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(serve, "_WAIT_S", 0.05)

    async def serve_until_used() -> None:
        """On a busy machine, the runner can become idle and exit before the first step reaches it."""
        while not bed.started:
            await serve_steps(bed.config, "web", bed.execute, 1.5)

    runner = bed.start(serve_until_used())
    async with open_relay(bed.config, "ams") as opened:
        orphan = bed.start((await opened.connect("web")).perform({"name": "orphan", "waits": True}))
        await wait_until(lambda: bed.started)
        await stop(orphan)
    ended, _ = await asyncio.wait({runner}, timeout=2.5)
    assert not ended
    async with open_relay(bed.config, "fra") as opened:
        step = bed.start((await opened.connect("web")).perform({"name": "next"}))
        await asyncio.wait({step}, timeout=0.5)
        assert bed.started == ["orphan"]
        bed.gate.set()
        assert (await step).err == "next"
    await asyncio.wait_for(runner, WAIT_S)


@pytest.mark.slow
async def test_a_silent_runner_is_unreachable(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    runner = bed.start_runner()
    async with open_relay(bed.config, "ams") as opened:
        link = await opened.connect("web")
        await stop(runner)
        monkeypatch.setattr(relay, "SILENT_S", 0.3)
        with pytest.raises(HostUnreachable, match="FM801: web: the runner does not answer"):
            await link.perform({"name": "never"})


async def test_a_new_runner_does_not_repeat_a_step(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paths, "HOLD_S", 0.5)
    runner = bed.start_runner()
    async with open_relay(bed.config, "ams") as opened:
        step = bed.start((await opened.connect("web")).perform({"name": "once", "waits": True}))
        await wait_until(lambda: bed.started)
        await stop(runner)
        bed.start_runner()
        with pytest.raises(HostUnreachable, match="FM801: web: the runner was restarted"):
            await step
    assert bed.started == ["once"]


@pytest.mark.slow
async def test_too_much_output_is_refused(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "MOST_OUTPUT_BYTES", 100)
    bed.start_runner()
    async with open_relay(bed.config, "ams") as opened:
        with pytest.raises(HostUnreachable, match="FM801: web: a step's output is larger"):
            await (await opened.connect("web")).perform({"name": "x"}, b"x" * 100)


async def test_a_machine_gets_only_its_own_calls(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paths, "HOLD_S", 0.3)
    assert (await bed.ask("ams", paths.CALL_PATH.format(machine="web"), b"unheard")).body == b""
    assert (await bed.ask("web", paths.POLL_PATH)).body == b"", "a call has outlived its conductor's wait"
    monkeypatch.setattr(paths, "HOLD_S", WAIT_S)
    call = bed.start(bed.ask("ams", paths.CALL_PATH.format(machine="web"), b"step"))
    assert (await bed.ask("web", paths.WAKE_PATH)).body == b"yes"
    monkeypatch.setattr(paths, "HOLD_S", 0.3)
    assert (await bed.ask("web2", paths.POLL_PATH)).body == b""
    taken = (await bed.ask("web", paths.POLL_PATH)).body
    reply_path = paths.REPLY_PATH.format(call=taken.removesuffix(b"step").decode())
    assert (await bed.ask("web2", reply_path, b"forged")).status == 404
    assert (await bed.ask("web", reply_path, bytes(paths.HEADER_BYTES + paths.OUTPUT_CHUNK_BYTES + 1))).status == 400
    assert (await call).body == b""


@pytest.mark.slow
async def test_other_certificates_are_neither_conductor_nor_runner(bed: Bed) -> None:
    for holder in ("web", "pooler", "wit", "operator"):
        assert (await bed.ask(holder, paths.CALL_PATH.format(machine="web"), b"step")).status == 403
    for holder in ("pooler", "wit", "operator"):
        assert (await bed.ask(holder, paths.POLL_PATH)).status == 403
        assert (await bed.ask(holder, paths.REPLY_PATH.format(call="0"), b"forged")).status == 403


@pytest.mark.parametrize(("holder", "token_of"), [("web", "nobody"), ("web", "web2"), ("pooler", "ams")])
async def test_a_proxy_is_not_its_machines_runner(bed: Bed, holder: str, token_of: str) -> None:
    assert (await bed.ask(holder, paths.POLL_PATH, token_of=token_of)).status == 403
    assert (await bed.ask(holder, paths.REPLY_PATH.format(call="0"), b"forged", token_of)).status == 403


@pytest.mark.slow_but_first
@pytest.mark.parametrize("certificate", ["postgres", "wit", "replaced"])
async def test_both_ends_refuse_another_server(bed: Bed, certificate: str, monkeypatch: pytest.MonkeyPatch) -> None:
    (bed.home / REVOKED).write_text(render_serials([read_certificate(bed.home / "replaced/node.crt").serial_number]))
    monkeypatch.setattr(verified_client, "RUNNER_REFUSES", str(bed.home / REVOKED))
    monkeypatch.setattr(relay, "CONNECT_S", 1.0)
    refusal = "not that of a database node's API"
    await bed.ask("wit", paths.POLL_PATH)
    await bed.stop_api("ams")
    bed.start_api("ams", certificate)
    with capture_logs() as logs:
        bed.start_runner()
        await wait_until(lambda: any(refusal in line.get("why", "") for line in logs))
    async with open_relay(bed.config, "ams") as opened:
        with pytest.raises(HostUnreachable, match=refusal):
            await opened.connect("web")


@pytest.mark.slow
@pytest.mark.parametrize(("machine", "holder"), [("web", "web"), ("ams", "pooler")])
async def test_the_proxy_asks_for_the_runner_while_a_call_waits(bed: Bed, machine: str, holder: str) -> None:
    wanted = bed.home / "runner.wanted"
    bed.start(RunnerWaker(lambda: bed.config, bed.home / holder, "client", wanted).run())
    async with open_relay(bed.config, "fra") as opened:
        await asyncio.wait(bed.tasks, timeout=0.3)
        assert not wanted.exists()
        connecting = bed.start(opened.connect(machine))
        await wait_until(wanted.exists)
        # A runner that was just ending has taken the request with it.
        wanted.unlink()
        await wait_until(wanted.exists)
        bed.start_runner(machine)
        await connecting
    assert wanted.read_bytes() == b""


@pytest.mark.slow
async def test_a_new_order_asks_for_the_runner_once_before_any_call(bed: Bed) -> None:
    wanted = bed.home / "runner.wanted"
    bed.start(RunnerWaker(lambda: bed.config, bed.home / "web", "client", wanted).run())
    await wait_until(lambda: bed.routes["ams"]._mailboxes)
    bed.routes["ams"].wake_runners()
    await wait_until(wanted.exists)
    wanted.unlink()
    await asyncio.wait(bed.tasks, timeout=0.6)
    assert not wanted.exists()
