"""The witness's metrics show what only another node knows.  Three APIs talk over real TLS."""

import asyncio
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.api.app import list_all_routes, make_app
from flightmode.api.routes.alerts import AlertSources
from flightmode.api.routes.context import ApiContext
from flightmode.api.routes.process_releases import ProcessRoutes
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.daemon.api import ask_nodes
from flightmode.errors import PasswordChangeOpen
from flightmode.machine.processes import Installation
from flightmode.model.hosts.host_process_releases import HostProcess, node_process_names
from flightmode.pki import CertificateAuthority, client_context, server_context
from flightmode.pki.passwords import BOTH
from flightmode.pki.private_files import write_private
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import Face
from tests.unit.asgi import call
from tests.unit.views import view

ACCESS = AccessControl(None, frozenset(("ams", "fra")), witnesses=frozenset(("wit",)), has_public_status=False)
CODES = {"": "", "release": "FM680", "password": PasswordChangeOpen.code, "limits": "FM988", "mute": "FM972"}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("fault_of_fra", CODES)
async def test_the_metric_is_green_only_if_no_node_has_a_concern(tmp_path: Path, fault_of_fra: str) -> None:
    authority, store = CertificateAuthority.create("main"), MemoryStore(MemoryCluster())
    config, servers = Mock(nodes={}), []
    for name in ("ams", "fra", "wit"):
        seen = view(name)
        assert seen.store.state is not None
        seen = replace(seen, store=replace(seen.store, state=replace(seen.store.state, since_wall_s=seen.wall_s - 400)))
        home, face, fault = tmp_path / name, Face(seen), fault_of_fra if name == "fra" else ""
        authority.issue_node(name, ["127.0.0.1"]).save(home, "node")
        if fault == "password":
            write_private(home / "owner-app", "old\n")
            write_private(home / f"owner-app{BOTH}", "old\nnew\n")
        release = "old" if fault == "release" else "new"
        running = tuple(HostProcess("", each, release) for each in node_process_names(database=True))
        processes = ProcessRoutes(face.now_s, (), partial(Installation, release, 1.0, running))
        files = Mock(can_send_alerts=Mock(return_value=fault != "mute"))
        api = ApiContext(face, AlertSources(store, "main", files), ReportInbox(face.now_s))
        api.ask_nodes = partial(ask_nodes, config, client_context(home, "node"))
        running_s = 400 if fault == "limits" else 0
        face.now -= running_s
        app = make_app(list_all_routes(api, ACCESS, None, processes, home), face, ACCESS)
        face.now += running_s
        listening = bind("127.0.0.1", 0)
        config.nodes[name] = Mock(host="127.0.0.1", api_port=listening.getsockname()[1])
        servers.append(ApiServer(app, listening, server_context(home, client_required=False)))
    serving = asyncio.gather(*(each.run() for each in servers))
    try:
        lines = (await call(app, "GET", "/metrics", certificate="ams")).body.decode().splitlines()
    finally:
        for each in servers:
            each.stop()
        await serving
    assert "".join(x.split('"')[1] for x in lines if x.startswith("flightmode_lacking")) == CODES[fault_of_fra]
    assert f"flightmode_green {float(not fault_of_fra)}" in lines
