"""`status` shows each process that runs another release.  Tested from the API to the output."""

from typing import Any

from rich.console import Console

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.api.routes.process_releases import ProcessRoutes
from flightmode.api.server.auth import AccessControl
from flightmode.cli.output import render_status
from flightmode.machine.processes import Installation
from flightmode.model.hosts.host_process_releases import HostProcess, node_process_names
from flightmode.operations.checks.not_green_reasons import list_concerns
from flightmode.operations.checks.outdated_processes import compare_releases, describe_outdated
from flightmode.operations.clients.api import NodeResponse
from flightmode.store import keys
from flightmode.store.etcd_messages import build_range_request
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import call
from tests.unit.operations.checks.behind_setup import Records
from tests.unit.statuses import status_of
from tests.unit.views import NOW_S, view

STATUS = encode_status(build_cluster_status(view("ams"), None, NOW_S))


class Node:
    """A node's API.  `runs`: the processes whose release is not the installed one."""

    def __init__(self, name: str, installed: str | None = "new", at_s: float = 2, **runs: str):
        names = node_process_names(database=name != "wit")
        found = tuple(HostProcess("", each, runs.get(each, installed or "")) for each in names)
        here = installed and Installation(installed, at_s, tuple(p for p in found if p.release))
        self.name, self.face, access = name, Face(), AccessControl(TOKEN, NAMES, apps=APPS)
        processes = ProcessRoutes(self.face.now_s, ("web",), lambda: here)
        store = MemoryStore(MemoryCluster())
        self.app = make_app(self.face, store, "main", access, Records(), processes=processes)

    async def asked_by(self, user_agent: str, certificate: str = "web") -> Node:
        body, headers = build_range_request(keys.cluster_prefix("main")), {"user-agent": user_agent}
        path = "/v3/kv/range"
        reply = await call(self.app, "POST", path, body, certificate=certificate, headers=headers)
        assert reply.status == 200
        return self

    async def answer(self) -> NodeResponse:
        reply = await call(self.app, "GET", "/processes", certificate="operator")
        return NodeResponse(self.name, reply.status, reply.json)


async def status(*nodes: Node | NodeResponse) -> dict[str, Any]:
    answers = [each if isinstance(each, NodeResponse) else await each.answer() for each in nodes]
    return STATUS | compare_releases(answers, status_of(STATUS).nodes)


def said(seen: dict[str, Any]) -> list[str]:
    return [text for _, text, _ in describe_outdated(status_of(seen))]


async def test_nothing_is_said_when_every_process_is_current() -> None:
    seen = await status(Node("ams"), Node("fra"), await Node("wit").asked_by("flightmode/new"))
    assert (seen["release"], len(seen["processes"])) == ("new", 12)
    assert (said(seen), list_concerns(status_of(seen))) == ([], list_concerns(status_of(STATUS)))


async def test_a_process_that_is_behind_is_shown_and_fails_a_strict_status() -> None:
    wit = await Node("wit", steward="").asked_by("Python/3.11 aiohttp/3.9")
    seen = await status(Node("ams", fence="old"), NodeResponse("fra", 503, None), wit)
    assert said(seen) == [
        "the fence of ams runs old, not new",
        "the release of the agent of fra is unknown: the node did not report it",
        "the release of the steward of wit is unknown: the process was not seen",
        "the proxy of web runs an older release, not new",
    ]
    assert set(said(seen)) <= set(list_concerns(status_of(seen)))
    console = Console(record=True, width=120)
    console.print(render_status(seen))
    shown = "- the fence of ams runs old, not new\n    next: flightmode upgrade\n"
    assert shown in console.export_text()


async def test_the_release_that_was_installed_last_counts() -> None:
    seen = await status(Node("ams", "2.0", at_s=1), Node("wit", "1.0", at_s=2))
    assert {each["machine"] for each in seen["processes"] if each["state"] == "behind"} == {"ams"}


async def test_a_replaced_proxy_is_shown_and_is_no_concern() -> None:
    fra = await Node("fra").asked_by("flightmode/old")
    seen = await status(Node("ams"), fra, await Node("wit").asked_by("flightmode/new"))
    assert said(seen) == ["web has a second proxy, of old: it exits after its last client"]
    assert list_concerns(status_of(seen)) == list_concerns(status_of(STATUS))


async def test_a_silent_proxy_is_unknown_only_if_every_node_answers() -> None:
    wit = await Node("wit").asked_by("flightmode/new")
    wit.face.now += 6
    await wit.asked_by("flightmode/new", certificate="operator")
    (text,) = said(await status(Node("ams"), Node("fra"), wit))
    assert text.startswith("the release of the proxy of web is unknown")
    assert said(await status(Node("ams"), wit)) == []


async def test_nodes_that_provision_did_not_install_add_nothing() -> None:
    assert await status(Node("ams", None), NodeResponse("fra", 503, None)) == STATUS


async def test_the_releases_are_unknown_when_no_node_could_be_asked() -> None:
    seen = await status(NodeResponse("ams", 503, None), NodeResponse("fra", 503, None))
    assert seen["release"] is None
    unknown = "is unknown: the node did not report it"
    assert said(seen) == [f"the release of the agent of {node} {unknown}" for node in ("ams", "fra")]
    assert set(said(seen)) <= set(list_concerns(status_of(seen)))


async def test_releases_are_not_for_strangers() -> None:
    assert (await call(Node("ams").app, "GET", "/processes")).status == 403
