"""Tests the replacement of a node: the checks before it, and how an interrupted run continues."""

import asyncio
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.errors import CertificateInvalid, HostUnfit, HostUnreachable, RequestRefused, RequestWrong, StepFailed
from flightmode.health.finding import Finding
from flightmode.health.preflight import show_finding
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks import cluster_health
from flightmode.operations.checks.left_secrets import judge_left_secrets
from flightmode.operations.checks.missing_locales import plan_locales
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import Caution, News
from flightmode.operations.local.unfinished_node_replacements import (
    reinstall_record_path,
    replace_record_path,
    require_nothing_pending,
)
from flightmode.operations.nodes.reinstall import begin_reinstall, load_desired_host
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.operations.nodes.replacement_plan import plan_replacement, plan_third_database
from flightmode.pki import CertificateAuthority, check_certificate
from flightmode.pki.private_files import replace_file_text
from flightmode.provision.desired.desired_state import FENCE
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from flightmode.provision.rollout.reconcile_etcd_members import build_join_drop_in
from flightmode.provision.step import HostPlan, ProvisionStep
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, World
from tests.unit.operations.nodes.replace_setup import FOLLOW, anew, by, cut_off, exchanging, numbers

# --------------------------------------------------------------- checks before any change


async def test_an_exchange_goes_its_way(toml: Path) -> None:
    world = World()
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert world.told == [
        "fra leads",
        FOLLOW,
        "fra hears of it",
        "wit hears of it",
        "ams is taken off",
        "provision par fra wit",
    ]
    assert [*load_cluster_dir(toml).config.nodes] == ["par", "fra", "wit"]
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_the_cache_leaves_first_and_again_after_an_interruption(toml: Path) -> None:
    replace_file_text(toml, f"{read_config_text(toml)}\n[cache]\nmemory_mb = 32\n")
    world = World()
    world.cut_at(FOLLOW)
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    await exchanging(toml, world).finish_pending()
    assert world.told[:4] == ["the cache leaves ams", "fra leads", FOLLOW, "the cache leaves ams"]


@pytest.mark.slow
async def test_a_node_whose_cache_cannot_leave_is_replaced_only_once_it_is_off(toml: Path) -> None:
    replace_file_text(toml, before := f"{read_config_text(toml)}\n[cache]\nmemory_mb = 32\n")
    world = World(writes="fra", alive={"fra", "wit"}, broken={"ams"})
    with pytest.raises(StepFailed, match="If ams is broken, power it off"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)
    world.away.add("ams")
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert world.told[-1] == "provision par fra wit"


@pytest.mark.slow
async def test_a_connection_that_breaks_while_the_cache_leaves_ends_the_replacement(toml: Path) -> None:
    replace_file_text(toml, before := f"{read_config_text(toml)}\n[cache]\nmemory_mb = 32\n")
    world = World(when=Mock(side_effect=HostUnreachable("the connection broke")))
    with pytest.raises(StepFailed, match="the connection broke"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == (["the cache leaves ams"], before)


@pytest.mark.slow
async def test_the_primary_stays_if_its_standby_lacks_an_extension(toml: Path) -> None:
    world, before = World(lacks_library={"fra"}), read_config_text(toml)
    with pytest.raises(RequestRefused, match=r"queries would fail on fra: no vector\.so"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)


async def test_an_etcd_that_can_t_join_is_found_out_before_a_member_is_struck_off(
    toml: Path,
) -> None:
    world = World()
    world.members.version = "3.5.16"
    before = read_config_text(toml), world.members.known
    with pytest.raises(HostUnfit, match=r"par would get etcd 3\.4\.23.*the others have 3\.5"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (read_config_text(toml), world.members.known, world.told) == (*before, [])


@pytest.mark.slow
async def test_a_database_node_needs_the_locales_of_the_databases(toml: Path) -> None:
    world, before = World(locales={"fra": "C\nxx_XX.UTF-8\nC.UTF-8\n"}), read_config_text(toml)
    with pytest.raises(HostUnfit, match=r"par lacks the locale xx_XX\.UTF-8, which"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (read_config_text(toml), world.told) == (before, [])
    witness = NodeSettings(kind=NodeKind.WITNESS, host="10.0.0.5")
    world.locales["ams"] = world.locales["fra"]
    await exchanging(toml, world).replace_node(NodeExchange("wit", "vie", witness))


async def test_a_primary_whose_slot_would_be_lost_is_not_replaced(toml: Path) -> None:
    world = World(standby_lacks_slot=True)
    before = read_config_text(toml)
    with pytest.raises(RequestRefused, match="slot would be lost"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (read_config_text(toml), world.told) == (before, [])


@pytest.mark.slow
async def test_a_locale_that_can_be_generated_refuses_no_machine(toml: Path) -> None:
    await exchanging(toml, World(locales={"fra": "C\nfo_FO.UTF-8\n"})).replace_node(by("10.0.0.4"))
    assert "par" in read_config_text(toml)


@pytest.mark.slow
async def test_each_database_node_gets_a_missing_locale_before_it_starts(toml: Path) -> None:
    world, here = (
        World(locales={"fra": "C\nfo_FO.UTF-8\nx; reboot\n"}),
        load_cluster_dir(toml),
    )
    fresh, news = (ProvisionStep("install"), ProvisionStep(f"start {FENCE}", starts=FENCE)), list[News]()
    plans = [
        HostPlan("fra", (), (), has_database=True),
        HostPlan("ams", (), fresh),
        HostPlan("wit", (), ()),
    ]
    async with world.connect_to_hosts(here, [load_desired_host(here, each.name) for each in plans]) as remotes:
        found = await plan_locales(here.config, plans, remotes, news.append)
    title = "generate the locale fo_FO.UTF-8"
    assert [each.step_titles for each in found] == [
        [title],
        ["install", title, f"start {FENCE}"],
        [],
    ]
    assert "localedef -i fo_FO -f UTF-8" in found[1].steps[1].command
    assert "ams lacks the locale x; reboot" in str(news)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("used", "killed", "is_known"),
    [("C\nC.UTF-8\n", set(), True), (None, set(), False), ("C\n", {"par"}, False)],
)
async def test_unknown_locales_are_reported_and_stop_nothing(
    toml: Path, used: str | None, killed: set[str], is_known: bool
) -> None:
    world, news = World(locales={"fra": used}, short_of_memory=killed), list[News]()
    await NodeReplacer(toml, wait_s=0.5, report=news.append, access=world).replace_node(by("10.0.0.4"))
    cautions = [each.text for each in news if isinstance(each, Caution)]
    assert any("locales" in each for each in cautions) != is_known


@pytest.mark.slow
async def test_a_corrected_address_comes_with_a_certificate_for_it(toml: Path) -> None:
    world, before = World(debian={"10.0.0.4": "11"}), read_config_text(toml)
    with pytest.raises(HostUnfit):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)
    await exchanging(toml, world).replace_node(by("10.0.0.5"))
    hosts = check_certificate(toml.parent / "nodes/par/tls", "node").hosts
    assert "10.0.0.5" in hosts
    assert "10.0.0.4" not in hosts


@pytest.mark.slow_but_first
@pytest.mark.parametrize("host", ["db.example.com", "b c", "10.0.0", "localhost"])
def test_what_is_no_address_is_refused_before_anything_is_made(
    toml: Path, capsys: pytest.CaptureFixture[str], host: str
) -> None:
    ran = flightmode(capsys, "node", "replace", "fra", "--by", f"par={host}", "--config", toml)
    assert ran.status == 64, ran
    assert "is not an IP address" in ran.err
    assert not (toml.parent / "nodes" / "par").exists()


def test_the_new_machine_has_the_ports_that_clients_know(toml: Path) -> None:
    """These are the ports that `init --adopt` took over from the old server."""
    text = read_config_text(toml)
    for host in ("10.0.0.1", "10.0.0.2"):
        text = text.replace(f'host = "{host}"', f'host = "{host}"\npostgres_port = 5433')
    replace_file_text(toml, text)
    here = load_cluster_dir(toml)
    for exchange in (
        plan_replacement(here, "fra", "par=10.0.0.4", NodeKind.DATABASE),
        plan_third_database(here, "par=10.0.0.4"),
    ):
        assert exchange.settings == here.config.nodes["fra"].model_copy(update={"host": "10.0.0.4"})


@pytest.mark.parametrize(("host", "days"), [("10.0.0.2", -1), ("10.0.0.99", 9)])
async def test_a_certificate_that_could_not_be_brought_in_the_end_stops_it_at_once(
    toml: Path, host: str, days: int
) -> None:
    world, before = World(), read_config_text(toml)
    authority = CertificateAuthority.load(toml.parent / "ca")
    authority.issue_node("fra", [host], days=days).save(toml.parent / "nodes/fra/tls", "node")
    with pytest.raises(CertificateInvalid):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)


# ---------------------------------------------------------- the leader changes meanwhile


@pytest.mark.slow
@pytest.mark.parametrize("event", ["etcd is asked", FOLLOW])
async def test_who_goes_hands_over_again_when_it_has_taken_over_since(toml: Path, event: str) -> None:
    """The new file lacks the old node, so the others would neither follow it nor take over."""
    world = World()
    await cut_off(toml, world, event)
    world.writes = "ams"
    await exchanging(toml, world).finish_pending()
    assert world.told[0] == "fra leads"
    assert world.told[-2:] == ["ams is taken off", "provision par fra wit"]


async def test_who_goes_and_leads_alone_is_let_go_by_nobody(toml: Path) -> None:
    world = World()
    await cut_off(toml, world, "etcd is asked")
    world.writes = "ams"
    world.alive.remove("fra")
    members, text = world.members.known, read_config_text(toml)
    with pytest.raises(RequestRefused, match=r"ams can't be removed .* no node can take over: no"):
        await exchanging(toml, world).finish_pending()
    assert (world.told, world.members.known, read_config_text(toml)) == ([], members, text)
    world.alive.add("fra")
    await exchanging(toml, world).finish_pending()
    assert world.told[:2] == ["fra leads", FOLLOW]


@pytest.mark.slow
async def test_who_takes_over_while_the_others_hear_of_it_hands_over_before_they_do(
    toml: Path,
) -> None:
    world = World()

    def fails_over(event: str) -> None:
        if event == FOLLOW:
            world.writes = "ams"

    world.when = fails_over
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert world.told[:4] == ["fra leads", FOLLOW, "fra leads", "fra hears of it"]


# ------------------------------------------------------------------- the record


@pytest.mark.parametrize("record", ["whole", "half"])
async def test_what_had_not_begun_takes_nothing_off_a_machine_that_stays(toml: Path, record: str) -> None:
    """The run was interrupted after it wrote the record, and before it wrote flightmode.toml."""
    text, world = read_config_text(toml), World()
    replace_record_path(toml, "ams").parent.mkdir()
    replace_record_path(toml, "ams").write_text(text if record == "whole" else text[: len(text) // 2] + "[")
    await exchanging(toml, world).finish_pending()
    assert (world.told, read_config_text(toml)) == ([], text)
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_an_exchange_that_has_begun_is_not_forgotten_for_an_old_file(toml: Path) -> None:
    """Somebody has put back the previous flightmode.toml."""
    world, before = World(), read_config_text(toml)
    await cut_off(toml, world, "wit hears of it")
    after = read_config_text(toml)
    replace_file_text(toml, before)
    with pytest.raises(RequestWrong, match="put back the file that the replacement wrote"):
        await exchanging(toml, world).finish_pending()
    assert (world.told, replace_record_path(toml, "ams").exists()) == ([], True)
    replace_file_text(toml, after)
    await exchanging(toml, world).finish_pending()
    assert world.told[-1] == "provision par fra wit"


def test_flightmode_toml_keeps_its_mode(toml: Path) -> None:
    toml.chmod(0o600)
    replace_file_text(toml, "# new")
    assert (toml.stat().st_mode & 0o777, toml.read_text()) == (0o600, "# new")


# ------------------------------------------------------------- the new machine is lost too


@pytest.mark.slow
@pytest.mark.parametrize("event", ["etcd is asked", FOLLOW, "fra hears of it", "provision par fra wit"])
async def test_another_one_comes_in_the_place_of_one_that_is_lost_before_it_was_there(toml: Path, event: str) -> None:
    world = World()
    await cut_off(toml, world, event)
    world.away.add("par")
    world.alive.discard("par")
    with pytest.raises(HostUnreachable, match="`node replace par --by NEW=HOST`"):
        await exchanging(toml, world).finish_pending()
    world.told.clear()
    osl = NodeExchange("par", "osl", NodeSettings(host="10.0.0.5"))
    await exchanging(toml, world).replace_node(osl)
    assert world.told[-1] == "provision osl fra wit"
    assert "ams is taken off" in world.told
    assert [*load_cluster_dir(toml).config.nodes] == ["osl", "fra", "wit"]
    assert {each.peer_urls[0] for each in world.members.known} == {f"https://10.0.0.{n}:2380" for n in (2, 3, 5)}
    require_nothing_pending(load_cluster_dir(toml))
    assert not (toml.parent / "nodes" / "par").exists()


@pytest.mark.slow
@pytest.mark.parametrize("event", ["fra leads", FOLLOW, "provision osl fra wit"])
async def test_the_second_exchange_too_goes_on_where_it_stopped(toml: Path, event: str) -> None:
    """If the node that is being removed leads by then, it hands over."""
    world = World()
    await cut_off(toml, world, "provision par fra wit")
    world.writes = "par"
    world.alive.add("par")
    world.cut_at(event)
    osl = NodeExchange("par", "osl", NodeSettings(host="10.0.0.5"))
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(osl)
    world.told.clear()
    if event == "fra leads":
        await exchanging(toml, world).replace_node(osl)
    else:
        await exchanging(toml, world).finish_pending()
    assert world.writes == "fra"
    assert world.told[-1] == "provision osl fra wit"
    assert {"ams is taken off", "par is taken off"} <= {*world.told}
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_nobody_else_goes_meanwhile_and_nobody_comes_back(toml: Path) -> None:
    world = World()
    await cut_off(toml, world, "etcd is asked")
    for out, name, host, told in (
        ("fra", "osl", "10.0.0.5", "the replacement of ams was started"),
        ("par", "ams", "10.0.0.5", "ams is being removed"),
        ("par", "osl", "10.0.0.1", "10.0.0.1 is the address of ams"),
        ("par", "osl", "::ffff:a00:1", "10.0.0.1 is the address of ams"),
        ("par", "osl", "10.0.0.4", "10.0.0.4 is the address of par"),
    ):
        away = NodeExchange(out, name, NodeSettings(host=host))
        with pytest.raises(RequestWrong, match=told):
            await exchanging(toml, world).replace_node(away)
    assert world.told == []


@pytest.mark.slow
async def test_a_newcomer_whose_disk_was_emptied_is_another_member(toml: Path) -> None:
    world = World()
    await cut_off(toml, world, "provision par fra wit")
    world.started("par", 100)
    await exchanging(toml, world).finish_pending()
    assert [each.id for each in world.members.known] == [2, 3, 101]


@pytest.mark.slow
def test_a_newcomer_that_was_installed_anew_is_taken_with_its_new_key(
    toml: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    world = World()
    asyncio.run(cut_off(toml, world, "provision par fra wit"))
    known = toml.parent / "known_hosts"
    known.write_text("10.0.0.4 ssh-ed25519 old\n10.0.0.2 ssh-ed25519 fra\n")
    monkeypatch.setattr(NodeReplacer.__init__, "__kwdefaults__", {"access": world})
    ran = flightmode(capsys, "node", "replace", "par", "--config", toml)
    assert ran.status == 0, ran
    assert known.read_text() == "10.0.0.2 ssh-ed25519 fra\n"
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["away", "none"])
async def test_an_application_s_machine_that_is_off_keeps_no_database_from_coming(toml: Path, trouble: str) -> None:
    replace_file_text(toml, f'{read_config_text(toml)}\n[provision.apps.web]\nhost = "10.0.0.9"\n')
    CertificateAuthority.load(toml.parent / "ca").issue_client("web").save(toml.parent / "apps/web/tls", "client")
    world = World()
    world.alive.add("web")  # Otherwise it has no Flightmode, and is unfit in each case.
    if trouble == "away":
        world.away.add("web")
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert ("web hears of it" in world.told) is (trouble == "none")
    last = "provision par fra wit" if trouble == "away" else "provision par fra wit web"
    assert world.told[-1] == last
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_an_old_machine_that_is_half_dead_keeps_no_new_one_from_coming(toml: Path) -> None:
    world = World(broken={"ams"})
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert world.told[-1] == "provision par fra wit"
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
@pytest.mark.parametrize("broken", [set(), {"ams"}])
async def test_a_machine_that_keeps_its_secrets_is_named(toml: Path, broken: set[str]) -> None:
    news = list[News]()
    await NodeReplacer(toml, wait_s=0.5, report=news.append, access=World(broken=broken)).replace_node(by("10.0.0.4"))
    assert ("The old disk of ams" in str(news)) == ("secrets renew" in str(news[-1])) == bool(broken)
    assert ["old disk of ams" in each.what for each in judge_left_secrets(toml)] == [True] * len(broken)
    assert all(show_finding("secrets", each).must_be_fixed for each in judge_left_secrets(toml))
    assert "secrets renew" in str(news)


@pytest.mark.slow
async def test_the_old_disk_of_a_machine_that_comes_anew_is_named(toml: Path) -> None:
    news, world = list[News](), World(alive={"ams", "wit"})
    await begin_reinstall(load_cluster_dir(toml), "fra", world, force=False, wait_s=0.5, report=news.append)
    assert "The old disk of fra" in str(news)
    assert "old disk of fra" in next(judge_left_secrets(toml)).what


@pytest.mark.slow
async def test_a_fresh_machine_that_is_uninstalled_does_not_hide_the_old_disk(toml: Path) -> None:
    news, world = list[News](), await anew_cut_off(toml, FOLLOW)
    await NodeReplacer(toml, wait_s=0.5, report=news.append, access=world).replace_node(by("10.0.0.4", out="fra"))
    assert "could not remove" not in str(news)
    assert "The old disk of fra" in str(news[-1])


@pytest.mark.slow
async def test_the_old_disk_of_an_incoming_machine_that_comes_anew_is_named(toml: Path) -> None:
    news, world = list[News](), World()
    world.cut_at("provision par fra wit")
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    await NodeReplacer(toml, wait_s=0.5, report=news.append, access=world).reinstall("par", force=False)
    assert "The old disk of par" in str(news[-1])
    assert "old disk of par" in next(judge_left_secrets(toml)).what


@pytest.mark.slow
async def test_another_machine_comes_in_the_place_of_one_that_was_to_come_anew(toml: Path) -> None:
    world = await anew_cut_off(toml, FOLLOW)
    world.away.add("fra")
    world.alive.discard("fra")
    await exchanging(toml, world).replace_node(by("10.0.0.4", out="fra"))
    assert world.told[-1] == "provision ams par wit"
    require_nothing_pending(load_cluster_dir(toml))


# ------------------------------------------------------------------- the same name again


async def anew_cut_off(toml: Path, event: str) -> World:
    world = World()
    world.cut_at(event)
    with pytest.raises(Cut):
        await anew(toml, world, force=True)
    return world


@pytest.mark.slow
async def test_a_machine_that_comes_anew_is_another_member(toml: Path) -> None:
    world = World(alive={"ams", "wit"})
    await anew(toml, world)
    assert world.told == [FOLLOW, "provision ams fra wit"]
    assert numbers(world) == [1, 3, 100]
    require_nothing_pending(load_cluster_dir(toml))


async def test_a_replacement_that_did_not_begin_forgets_no_host_key(toml: Path) -> None:
    """Otherwise `provision` would take the new machine for the old one, and etcd would fail."""
    known = toml.parent / "known_hosts"
    known.write_text("10.0.0.1 ssh-ed25519 A\n10.0.0.2 ssh-ed25519 OLD\n")
    before, pinned = known.read_text(), known.read_text() + "10.0.0.2 ssh-ed25519 NEW\n"
    world = World(alive={"ams", "wit"}, debian={"10.0.0.2": "11"})
    with pytest.raises(HostUnfit):
        await anew(toml, world)
    assert known.read_text() == before
    world = World(alive={"ams", "wit"}, when=lambda _: known.write_text(pinned) and None)
    world.cut_at("etcd is asked")
    with pytest.raises(Cut):
        await anew(toml, world)
    assert known.read_text() == before
    require_nothing_pending(load_cluster_dir(toml))


async def test_a_machine_that_does_not_fit_costs_etcd_no_member(toml: Path) -> None:
    unfit, gone = World(debian={"10.0.0.2": "11"}), World(away={"fra"})
    for world, error in ((unfit, HostUnfit), (gone, HostUnreachable)):
        with pytest.raises(error):
            await anew(toml, world, force=True)
        assert (world.told, numbers(world)) == ([], [1, 2, 3])
        require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
@pytest.mark.parametrize("way", ["finish", "again"])
async def test_one_that_was_cut_off_goes_on_and_nothing_else_begins(toml: Path, way: str) -> None:
    """This holds even while the node responds: its agent runs, but its etcd member was removed."""
    world = await anew_cut_off(toml, FOLLOW)
    with pytest.raises(RequestWrong, match="the replacement of fra was started") as refused:
        require_nothing_pending(load_cluster_dir(toml))
    assert "node finish" in refused.value.hint_text
    require_nothing_pending(load_cluster_dir(toml), [reinstall_record_path(toml, "fra")])
    await (exchanging(toml, world).finish_pending() if way == "finish" else anew(toml, world))
    assert world.told == [FOLLOW, "provision ams fra wit"]
    assert numbers(world) == [1, 3, 100]
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_a_member_that_has_started_is_struck_off_by_no_second_run(toml: Path) -> None:
    world = await anew_cut_off(toml, "provision ams fra wit")
    world.started("fra", 100)
    world.held["fra"] = build_join_drop_in(100, world.members.known, load_cluster_dir(toml).config).content.decode()
    await exchanging(toml, world).finish_pending()
    assert numbers(world) == [1, 3, 100]


@pytest.mark.slow
async def test_one_whose_disk_is_gone_again_is_struck_off_by_a_second_run(toml: Path) -> None:
    """Otherwise it would vote again under a member ID whose earlier votes it has forgotten."""
    world = await anew_cut_off(toml, "provision ams fra wit")
    world.started("fra", 100)
    await anew(toml, world)
    assert numbers(world) == [1, 3, 101]


@pytest.mark.slow
async def test_one_that_leads_by_now_is_not_struck_off(toml: Path) -> None:
    world = await anew_cut_off(toml, "etcd is asked")
    reinstall_record_path(toml, "fra").parent.mkdir(exist_ok=True)
    reinstall_record_path(toml, "fra").write_text("2")
    world.writes = "fra"
    with pytest.raises(RequestWrong, match="fra is the primary"):
        await exchanging(toml, world).finish_pending()
    assert numbers(world) == [1, 2, 3]


@pytest.mark.parametrize("host", ["10.0.0.3", "10.0.0.4"])
def test_a_node_that_an_edit_has_put_in_the_place_of_another_does_not_come_anew(
    toml: Path, capsys: pytest.CaptureFixture[str], host: str
) -> None:
    """Otherwise etcd would get a fourth member, or a running member's data would be moved aside."""
    edited = read_config_text(toml).replace("[nodes.wit]", "[nodes.par]").replace("10.0.0.3", host)
    replace_file_text(toml, edited)
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    world = World()
    with pytest.raises(RequestWrong, match="an edit can't rename or add a node") as refused:
        asyncio.run(anew(toml, world, "par", force=True))
    assert "undo the edit" in refused.value.message
    assert (world.told, numbers(world)) == ([], [1, 2, 3])
    require_nothing_pending(load_cluster_dir(toml))


async def test_a_key_that_a_staying_node_s_release_refuses_changes_nothing(toml: Path) -> None:
    before = read_config_text(toml) + "\n[backup]\nrequired = false\n"
    replace_file_text(toml, before)
    world = World(facts={"fra": "release /opt/flightmode/0.3.0-ab\n"})
    with pytest.raises(HostUnfit, match=r"fra runs a release that knows no backup\.required"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)


@pytest.mark.parametrize("has_successor", [True, False])
async def test_an_unfit_application_machine_changes_nothing(has_successor: bool, toml: Path) -> None:
    replace_file_text(toml, before := f'{read_config_text(toml)}\n[provision.apps.web]\nhost = "10.0.0.9"\n')
    world = World(alive={"ams", "wit"}, debian={"10.0.0.9": "9"})
    replacing = exchanging(toml, world)
    exchange = by("10.0.0.4", out="fra")
    run = replacing.replace_node(exchange) if has_successor else replacing.reinstall("fra", force=False)
    with pytest.raises(HostUnfit, match="web "):
        await run
    assert (world.told, read_config_text(toml)) == ([], before)
    require_nothing_pending(load_cluster_dir(toml))


async def test_the_end_waits_until_no_node_calls_the_new_member_unstable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calm, doubting = (Mock(status=Status(findings=(Finding(each),))) for each in ("FM664", "FM661"))
    fetch = AsyncMock(side_effect=[[calm, doubting], [doubting], [calm, calm], [calm]])
    monkeypatch.setattr(cluster_health, "fetch_statuses", fetch)
    monkeypatch.setattr(cluster_health, "operator_client", lambda *_: nullcontext())
    monkeypatch.setattr(cluster_health, "_POLL_S", 0.0)
    told = list[object]()
    for looks in (3, 4):
        await cluster_health.wait_for_new_member(Mock(), 300, told.append)
        assert fetch.await_count == looks
        assert told == ["waiting up to 45 s for the nodes to check etcd and the outside services"]
