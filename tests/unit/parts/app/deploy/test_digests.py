"""What an application's machine can hand to a database node.  ams is a node, and web is none."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import DeployUnfinished, MachineLeftOut
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.deploy.restart import restart_drained
from flightmode.parts.app.machines.deploy_machines import connect_machines
from flightmode.parts.app.machines.trusted_digests import DIGESTS, KnownDigests, compute_digest
from flightmode.parts.app.release.static.distribute import StaticFiles
from flightmode.store import codec
from tests.unit.config.text.entry_edit_setup import TEXT
from tests.unit.parts.app.deploy.two_machines import APP, Host, Site

MIXED = f'{TEXT}machines = ["web", "ams"]\n[provision.apps.web]\nhost = "10.0.0.9"\n{APP}'


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Site:
    """Both machines serve b, and keep a."""
    made = Site(monkeypatch, MIXED)
    made.cluster_dir = replace(made.cluster_dir, path=tmp_path / "flightmode.toml")
    made.hosts = {name: Host(name, made) for name in ("web", "ams")}
    await made.deploy("a")
    await made.deploy("b")
    return made


async def provision(site: Site) -> list[str]:
    return await catch_up_machines(site.cluster_dir, report=site.news.append, connect=site.connect)


async def nothing() -> None: ...


def replace_node(site: Site) -> Host:
    site.hosts["ams"] = Host("ams", site)
    return site.hosts["ams"]


def leave_records_as_an_older_version_did(site: Site, **fields: object) -> None:
    """Remove the signatures and the digests."""
    for host in site.hosts.values():
        older = {key: value for key, value in json.loads(host.record).items() if key not in ("signature", "digests")}
        host.record = json.dumps(older | fields)


def forge_record(site: Site, history: tuple[str, ...], target: str = "") -> None:
    record = DeployRecord(10**15, history, target, is_rollback=bool(target))
    site.hosts["web"].record = codec.dump(record).decode()


async def test_a_new_node_gets_only_the_archive_that_was_deployed(site: Site) -> None:
    node, site.hosts["web"].archive = replace_node(site), b"forged"
    with pytest.raises(DeployUnfinished, match="ams can't get b from web"):
        await provision(site)
    assert (node.received, node.record) == (None, "")
    site.hosts["web"].archive = b"source"
    assert await provision(site) == ["ams"]
    assert (node.received, node.current) == (b"source", "b")


@pytest.mark.slow
async def test_a_new_application_s_machine_gets_only_that_archive_too(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    site = Site(
        monkeypatch, MIXED.replace('["web", "ams"]', '["web", "web2"]\n[provision.apps.web2]\nhost = "10.0.0.8"')
    )
    site.cluster_dir = replace(site.cluster_dir, path=tmp_path / "flightmode.toml")
    site.hosts = {name: Host(name, site) for name in ("web", "web2")}
    await site.deploy("a")
    site.hosts["web2"], site.hosts["web"].archive = Host("web2", site), b"forged"
    with pytest.raises(DeployUnfinished, match="web2 can't get a from web"):
        await provision(site)
    site.hosts["web"].archive = b"source"
    assert await provision(site) == ["web2"]
    assert site.hosts["web2"].received == b"source"


async def test_a_refused_rollback_changes_nothing(site: Site) -> None:
    site.hosts["ams"].built.remove("a")
    site.hosts["web"].archive = b"forged"
    before = site.hosts["ams"].record
    with pytest.raises(DeployUnfinished, match="ams can't get a from web"):
        await site.deploys().rollback()
    assert (site.story, site.hosts["ams"].record) == ("", before)


@pytest.mark.slow
@pytest.mark.parametrize("damaged", [b"", b"[1]"])
async def test_an_upgrade_learns_older_releases_from_the_nodes(site: Site, tmp_path: Path, damaged: bytes) -> None:
    leave_records_as_an_older_version_did(site)
    (tmp_path / DIGESTS).write_bytes(damaged)
    assert await provision(site) == []
    replace_node(site)
    assert await provision(site) == ["ams"]
    await site.deploys().rollback()
    assert site.releases == ["a", "a"]


async def test_no_digest_is_learned_from_an_application_s_machine(site: Site) -> None:
    leave_records_as_an_older_version_did(site, digests={"b": compute_digest(b"source")})
    replace_node(site)
    with pytest.raises(DeployUnfinished, match="does not have a known digest"):
        await provision(site)
    await site.deploy("b")
    assert site.releases == ["b", "b"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("change", ["catch-up", "rollback"])
async def test_a_machine_that_was_left_out_starts_no_other_archive_of_that_name(site: Site, change: str) -> None:
    site.hosts["web"].is_off = True
    with pytest.raises(MachineLeftOut):
        await site.deploy("c", "web")
    site.hosts["web"].is_off = False
    if change == "rollback":
        await site.deploy("d")
    site.hosts["web"].built.add("c")
    site.hosts["web"].archive = b"planted"
    await (site.deploys().rollback() if change == "rollback" else provision(site))
    assert "build web" in site.events
    assert (site.hosts["web"].received, site.releases) == (b"source", ["c", "c"])


@pytest.mark.slow
async def test_a_deploy_over_ssh_starts_no_other_archive_of_that_name(site: Site) -> None:
    site.hosts["web"].built.add("c")
    site.hosts["web"].archive = b"planted"
    assert (await site.deploy("c")).release.startswith("c-")


@pytest.mark.slow
async def test_a_node_that_was_left_out_catches_up(site: Site) -> None:
    with pytest.raises(MachineLeftOut):
        await site.deploy("c", "ams")
    assert await provision(site) == ["ams"]
    assert site.releases == ["c", "c"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("history", "target"), [(("a",), ""), (("a", "b"), "a")])
async def test_a_forged_record_does_not_choose_a_node_s_release(
    site: Site, history: tuple[str, ...], target: str
) -> None:
    forge_record(site, history, target)
    await restart_drained(site.cluster_dir, "ams", nothing, report=site.news.append, connect=site.connect)
    assert await provision(site) == []
    assert site.releases == ["b", "b"]
    await site.deploy("c")
    replace_node(site)
    assert await provision(site) == ["ams"]


async def test_a_forged_record_does_not_choose_where_a_rollback_goes(site: Site) -> None:
    forge_record(site, ("b", "a"), "")
    assert (await site.deploys().rollback()).previous == "b"
    assert site.releases == ["a", "a"]
    assert "on web is ignored, because it is not signed" in site.cautions


@pytest.mark.slow
async def test_a_signature_covers_the_whole_record(site: Site) -> None:
    web = site.hosts["web"]
    web.record = web.record.replace('"serial":', '"serial":9').replace('["a","b"]', '["a"]')
    web.current = web.passed = "a"
    assert await provision(site) == []
    assert site.releases == ["a", "b"]
    assert "on web is ignored" in site.cautions


@pytest.mark.slow
async def test_a_deploy_from_another_computer_reaches_the_node_that_was_left_out(site: Site, tmp_path: Path) -> None:
    with pytest.raises(MachineLeftOut):
        await site.deploy("c", "ams")
    (tmp_path / DIGESTS).unlink()
    assert await provision(site) == ["ams"]
    assert site.releases == ["c", "c"]


@pytest.mark.slow
@pytest.mark.parametrize("marks", [{}, {"is_unconfirmed": True, "confirmed": "b"}])
async def test_only_a_deploy_settles_unsigned_records_that_disagree(site: Site, marks: dict[str, object]) -> None:
    with pytest.raises(MachineLeftOut):
        await site.deploy("c", "ams")
    if marks:
        site.hosts["ams"].record = site.hosts["web"].record
    leave_records_as_an_older_version_did(site, **marks)
    assert await provision(site) == []
    assert "run `flightmode deploy`" in site.cautions
    with pytest.raises(DeployUnfinished, match="neither is signed"):
        await site.deploys().rollback()
    with pytest.raises(DeployUnfinished, match="neither is signed"):
        await restart_drained(site.cluster_dir, "ams", nothing, report=site.news.append, connect=site.connect)
    assert site.releases == ["c", "b"]
    await site.deploy("d")
    await site.deploys().rollback()
    assert site.releases == ["b", "b"]


@pytest.mark.slow
async def test_the_record_that_an_older_version_saved_from_this_computer_counts(site: Site, tmp_path: Path) -> None:
    with pytest.raises(MachineLeftOut):
        await site.deploy("c", "ams")
    leave_records_as_an_older_version_did(site)
    known = KnownDigests({"c": (compute_digest(b"source"),)}, compute_digest(site.hosts["web"].record.encode()))
    (tmp_path / DIGESTS).write_bytes(codec.dump(known))
    assert await provision(site) == ["ams"]
    assert site.releases == ["c", "c"]


@pytest.mark.slow
async def test_a_renewed_key_loses_no_release(site: Site) -> None:
    site.keys = ("renewed",)
    await site.deploys().rollback()
    assert site.releases == ["a", "a"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", ["b; touch marker", "../../etc", "b\n", ""])
async def test_no_name_of_a_forged_record_gets_into_a_command(site: Site, name: str) -> None:
    node = replace_node(site)
    forge_record(site, (name,))
    assert await provision(site) == []
    assert not node.record
    assert "on web is ignored" in site.cautions


@pytest.mark.slow
async def test_a_node_s_static_files_win(site: Site) -> None:
    async with connect_machines(site.cluster_dir, site.connect, site.news.append) as machines:
        await machines.read_state()
        assert StaticFiles(machines)._list_sources("web") == ["ams", "web"]


@pytest.mark.slow
async def test_no_finding_stops_the_deploy_to_machines_that_are_all_new(site: Site) -> None:
    site.hosts, site.facts = {name: Host(name, site) for name in site.hosts}, {"is_debug": True}
    await site.deploy("b")
    assert "DEBUG is on" in site.cautions


@pytest.mark.slow
async def test_without_a_valid_signature_no_application_s_machine_chooses_for_another(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    site = Site(
        monkeypatch, MIXED.replace('["web", "ams"]', '["web", "web2"]\n[provision.apps.web2]\nhost = "10.0.0.8"')
    )
    site.cluster_dir = replace(site.cluster_dir, path=tmp_path / "flightmode.toml")
    site.hosts = {name: Host(name, site) for name in ("web", "web2")}
    await site.deploy("a")
    await site.deploy("b")
    site.keys = ("renewed",)
    forge_record(site, ("a",))
    assert await provision(site) == []
    assert site.releases == ["b", "b"]
    assert "run `flightmode deploy`" in site.cautions
