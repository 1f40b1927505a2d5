"""Tests that a replacement or a move removes no entry that customers use."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import RequestRefused
from flightmode.model.web.entry import AppState, EntryReport, EntryRequests, MachineDrain
from flightmode.model.web.entry_overview import DRAIN_PATH, EntryOverview, LatestEntryReport
from flightmode.operations.clients.api import NodeResponse
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.parts.entry.drain import temporary
from flightmode.parts.entry.drain.rules import wishes as drain_requests
from flightmode.pki.private_files import replace_file_text
from flightmode.remote.port import RemoteCommandResult
from flightmode.store import codec
from tests.unit.operations.fake_cluster import Machine, World
from tests.unit.operations.nodes.move_setup import move
from tests.unit.operations.nodes.replace_setup import by, exchanging

ENTRY = '[entry]\ndomains = ["shop.example.org"]\nacme_directory = "https://127.0.0.1:14000/dir"\n'


@dataclass
class Entries:
    """Entries that follow flightmode.toml and the wishes at once, and DNS that the user keeps."""

    toml: Path
    world: World = field(default_factory=World)
    wishes: EntryRequests = field(default_factory=EntryRequests)
    down: set[str] = field(default_factory=set)
    dns: str = ""

    def seen(self) -> EntryOverview:
        site = site_of(load_cluster_dir(self.toml).config)
        assert site is not None
        out, names = {e.machine for e in self.wishes.drains}, [e.name for e in site.machines]
        apps = tuple(AppState(name, name not in self.down, name in out) for name in names)
        heard = tuple(LatestEntryReport(0.0, EntryReport(name, obeys=1, apps=apps)) for name in names)
        return EntryOverview(site, 0.0, 60.0, heard, 0.0, 1, drain_requests.drop_stale_drains(self.wishes, site))

    async def get_from_all(self, _: str) -> tuple[list[NodeResponse], dict[str, object]]:
        return [NodeResponse("wit", 200, codec.to_data(self.seen()))], {}

    async def post_to(self, node: str, path: str, body: dict[str, Any]) -> NodeResponse:
        if path == DRAIN_PATH:
            self.wishes = drain_requests.add_drain(self.wishes, MachineDrain(body["machine"]), self.seen())
        else:
            self.wishes = drain_requests.remove_drain(self.wishes, body["machine"], self.seen().site)
        self.world.note(f"{path.rpartition('/')[2]} {body['machine']}")
        return NodeResponse(node, 202, {"revision": 1})


@pytest.fixture
def entries(toml: Path, monkeypatch: pytest.MonkeyPatch) -> Entries:
    made, run = Entries(toml), Machine.run

    @asynccontextmanager
    async def client(*_: object) -> AsyncIterator[Entries]:
        yield made

    async def resolving(machine: Machine, command: str, **more: Any) -> RemoteCommandResult:
        is_lookup = command.startswith("getent ahosts")
        return RemoteCommandResult(0, made.dns, "") if is_lookup else await run(machine, command, **more)

    monkeypatch.setattr(temporary, "operator_client", client)
    monkeypatch.setattr(Machine, "run", resolving)
    return made


@pytest.mark.slow
async def test_a_node_leaves_only_after_its_customers(toml: Path, entries: Entries) -> None:
    text, world = read_config_text(toml) + ENTRY, entries.world
    replace_file_text(toml, text)
    entries.dns, entries.down = "10.0.0.1 10.0.0.2", {"fra"}
    for why in ("still has 10.0.0.1", "no other machine is known to serve"):
        with pytest.raises(RequestRefused, match=why):
            await exchanging(toml, world).replace_node(by("10.0.0.4"))
        assert (world.told, read_config_text(toml)) == ([], text)
        entries.dns = "10.0.0.2"
    entries.down = set()
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told[:2], world.told[-1]) == (["drain ams", "fra leads"], "undrain ams")
    assert [*toml.parent.glob("leaving/*")] == []


@pytest.mark.slow
async def test_a_move_drops_an_application_machine_only_when_a_new_one_serves(toml: Path, entries: Entries) -> None:
    nodes, world = read_config_text(toml) + ENTRY, entries.world
    replace_file_text(toml, f'{nodes}[provision.apps.old]\nhost = "10.0.0.8"\n')
    target = f'{nodes}[provision.apps.new]\nhost = "10.9.0.8"\n'
    entries.dns, entries.down = "10.0.0.8", {"new"}
    for why in ("still has 10.0.0.8", "no other machine is known to serve"):
        with pytest.raises(RequestRefused, match=why):
            await move(toml, target, world)
        assert entries.seen().site.machine_by_address == {"10.0.0.8": "old", "10.9.0.8": "new"}
        entries.dns = "10.9.0.8"
    entries.down = set()
    await move(toml, target, world)
    assert world.told[-3:] == ["drain old", "provision ams fra wit new", "undrain old"]
    assert [each.name for each in toml.parent.glob("leaving/*")] == ["old.secrets"]
    assert read_config_text(toml) == target
