"""The API's own process: it serves the agent's snapshots, and ends with the agent."""

import asyncio
import os
import signal
import socket
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest

from bench.harness.ports import free_port
from flightmode.agent.journal import FileJournal
from flightmode.api.server.socket import bind
from flightmode.api.state.agent_snapshot import ApiSetup
from flightmode.config import parse_config
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.daemon.agent_process.api_supervisor import ApiSupervisor, ForwardingJournal
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import View
from flightmode.pki import CertificateAuthority, client_context
from tests.unit.views import view
from tests.wait import WAIT_S, until

pytestmark = pytest.mark.slow


@dataclass
class Node:
    """A fake agent that only passes the test's decisions to its API."""

    telling: ForwardingJournal
    port: int
    tls: Path

    def look(self, rule: str = "leading: serve", seen: View | None = None) -> None:
        decision = Decision(rule, "primary of term 4", (), DecisionMemory(), 0.5)
        now_s = time.clock_gettime(time.CLOCK_BOOTTIME)
        self.telling.write(replace(seen or view(), now_s=now_s), decision, ())

    async def get(self, path: str, context: ssl.SSLContext | None = None) -> tuple[int, Any]:
        tls = context or ssl.create_default_context(cafile=self.tls / "ca.crt")
        timeout = aiohttp.ClientTimeout(WAIT_S)
        async with (
            aiohttp.ClientSession(timeout=timeout) as session,
            session.get(f"https://127.0.0.1:{self.port}{path}", ssl=tls) as reply,
        ):
            return reply.status, await reply.json()

    async def until(self, path: str, holds: Callable[[Any], bool]) -> Any:
        """The answer at `path`, once `holds` accepts it. The API may be starting or ending."""

        async def answer() -> Any:
            return (await self.get(path))[1]

        away = (OSError, aiohttp.ClientError)
        return await until(answer, f"{path} is as expected", holds=holds, not_yet=away)


def nodes_at(port: int) -> dict[str, dict[str, object]]:
    kinds = {"ams": "database", "fra": "database", "wit": "witness"}
    return {
        name: {"kind": kind, "host": f"127.0.0.{number}", "api_port": port}
        for number, (name, kind) in enumerate(kinds.items(), start=2)
    }


@asynccontextmanager
async def agent(directory: Path, *, loaded: bool = False, beat_s: float = 5.0) -> AsyncIterator[Node]:
    port = free_port()
    listening = bind("127.0.0.1", port)
    authority = CertificateAuthority.create("main")
    authority.issue_node("ams", ["127.0.0.1"]).save(directory / "tls", "node")
    authority.issue_client("web").save(directory / "tls", "client")
    rooms = {name: {"directory": str(directory / name)} for name in ("tls", "secrets")}
    rooms["paths"] = {"state_dir": str(directory / "state")}
    tables = {"nodes": nodes_at(port), "provision": {"apps": {"web": {"host": "127.0.0.9"}}}}
    api = {"public_status": True}
    config = parse_config(render_sample_config({"cluster": {"name": "main"}, "api": api, **tables, **rooms}))
    journal = FileJournal(directory / "state")
    telling, looked = ForwardingJournal(journal), asyncio.Event()
    looked.set()
    answering = ApiSupervisor(ApiSetup(config, "ams", beat_s))
    if loaded:
        await answering.prestart_process()
    serving = asyncio.create_task(answering.serve(listening, telling, after=looked))
    try:
        yield Node(telling, port, directory / "tls")
    finally:
        serving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await serving
        journal.close()


def children() -> list[psutil.Process]:
    return [each for each in psutil.Process().children() if "flightmode.daemon.api" in each.cmdline()]


@contextmanager
def frozen(process: psutil.Process) -> Iterator[None]:
    process.suspend()
    try:
        yield
    finally:
        process.resume()


async def test_it_shows_the_last_look_and_every_decision_of_weight(tmp_path: Path) -> None:
    async with agent(tmp_path) as node:
        node.look("one")
        await node.until("/status", lambda answer: answer.get("rule") == "one")
        for rule in ("two", "three"):
            node.look(rule)
        assert (await node.until("/status", lambda a: a["rule"] == "three"))["age_s"] < WAIT_S
        tales = await node.until("/why", lambda tales: len(tales) == 3)
        assert [tale["rule"] for tale in tales] == ["one", "two", "three"]


async def test_one_that_dies_is_started_again_and_knows_what_was_told_before(
    tmp_path: Path,
) -> None:
    async with agent(tmp_path) as node:
        node.look("one")
        await node.until("/status", lambda answer: answer.get("rule") == "one")
        (process,) = children()
        os.kill(process.pid, signal.SIGKILL)
        tales = await node.until("/why", lambda tales: bool(tales))
        assert [tale["rule"] for tale in tales] == ["one"]
        assert process.pid not in [each.pid for each in children()]


async def test_it_knows_the_changes_of_the_agent_before(tmp_path: Path) -> None:
    async with agent(tmp_path) as node:
        node.look("last night", replace(view(), wall_s=1.0))
        await node.until("/why", bool)
    async with agent(tmp_path) as node:
        node.look("today")
        await node.until("/why", lambda tales: [tale["rule"] for tale in tales] == ["last night", "today"])


async def test_one_that_hangs_is_killed_and_one_that_answers_is_not(tmp_path: Path) -> None:
    async with agent(tmp_path, loaded=True, beat_s=0.5) as node:
        (process,) = children()
        node.look("one")
        # Wait longer than the twelve beats that it may miss.  The agent sends nothing meanwhile.
        await node.until("/status", lambda answer: answer.get("age_s", 0) > 7)
        assert children() == [process]
        process.suspend()
        await until(lambda: not process.is_running())


async def test_one_that_was_loaded_before_answers_at_once(tmp_path: Path) -> None:
    async with agent(tmp_path, loaded=True) as node:
        (process,) = children()
        node.look("one")
        await node.until("/status", lambda answer: answer.get("rule") == "one")
        assert [each.pid for each in children()] == [process.pid]


async def test_one_that_was_loaded_and_is_not_needed_ends(tmp_path: Path) -> None:
    config = parse_config(render_sample_config({"cluster": {"name": "main"}, "nodes": nodes_at(8008)}))
    answering = ApiSupervisor(ApiSetup(config, "ams"))
    await answering.prestart_process()
    assert len(children()) == 1
    await answering.aclose()
    assert not children()


async def test_one_that_is_frozen_keeps_no_agent_from_looking_and_ending(tmp_path: Path) -> None:
    async with agent(tmp_path) as node:
        node.look("one")
        await node.until("/status", lambda answer: answer.get("rule") == "one")
        (process,) = children()
        with frozen(process):
            # A write that waited for the frozen process would never return.
            for number in range(200):
                node.look(str(number))
                await asyncio.sleep(0)
        await node.until("/status", lambda answer: answer["rule"] == "199")
        process.suspend()
    assert not children()
    bind("127.0.0.1", node.port).close()


async def test_names_of_roles_and_databases_are_for_who_has_a_certificate(tmp_path: Path) -> None:
    named = "synchronous_commit is lowered for role shop in database billing"
    seen = view()
    (first, *others) = seen.store.members
    warned = replace(first, member=replace(first.member, warnings=(named,)))
    seen = replace(seen, store=replace(seen.store, members=(warned, *others)))
    async with agent(tmp_path) as node:
        node.look(seen=seen)
        stranger = await node.until("/status", lambda answer: "nodes" in answer)
        assert "shop" not in str(stranger)
        assert len(stranger["nodes"][0]["warnings"]) == 1
        _, known = await node.get("/status", client_context(node.tls, "client"))
        assert known["nodes"][0]["warnings"] == [named]


async def test_connections_that_never_begin_tls_are_few_and_short(tmp_path: Path) -> None:
    async with agent(tmp_path) as node:
        node.look()
        await node.until("/status", lambda answer: "nodes" in answer)
        (process,) = children()
        before = process.num_fds()
        silent = [socket.create_connection(("127.0.0.1", node.port)) for _ in range(300)]
        try:
            await node.until("/openapi.json", lambda answer: "paths" in answer)
            assert process.num_fds() - before <= 33
            await until(lambda: process.num_fds() <= before)
        finally:
            for each in silent:
                each.close()
