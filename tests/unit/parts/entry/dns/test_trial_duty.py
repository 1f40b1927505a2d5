"""The test record: written, read back from each server, and removed."""

from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

from bench.harness.ports import free_port
from chaos.knot import ZONE, real_knot
from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.entry import Dns
from flightmode.errors import DnsError, DnsRefused
from flightmode.model.web.entry import DnsDutyState, DnsProviderTrial, DnsRecordSet
from flightmode.parts.entry.dns.authoritative_servers import AuthoritativeServers
from flightmode.parts.entry.dns.providers.build import ReloadingDnsProvider
from flightmode.parts.entry.dns.trial_duty import trial_record_name
from flightmode.parts.entry.hooks.steward import build_entry_duties
from flightmode.pki import write_private
from flightmode.steward.duty import DutyPlacement
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.config.rules.entry_rules_setup import with_entry
from tests.unit.parts.entry.dns.trial_setup import SHOP, World
from tests.wait import WAIT_S

NAME = f"_flightmode-ams.{SHOP}"


@pytest.fixture
def world() -> World:
    return World()


async def test_a_trial_on_real_knot_reports_the_ttl_and_leaves_nothing(world: World, tmp_path: Path) -> None:
    records = ("shop 900 A 192.0.2.1", '_flightmode-ams.shop 60 TXT "left over"')
    with real_knot(tmp_path, free_port(), records=records) as knot:
        write_private(tmp_path / "dns", knot.secret)
        duty = world.duty()
        duty.provider = ReloadingDnsProvider(Dns(**knot.settings), tmp_path / "dns", WAIT_S)
        duty.name_servers = lambda: AuthoritativeServers((knot.address,), knot.port, answers_s=WAIT_S)
        assert await world.run(duty) == DnsProviderTrial("ams", "1", 1000.0, "", (("127.0.0.1", 0.0),), 900)
        assert knot.lookup(NAME, "TXT") == ((), None)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["", "keeps both", pytest.param("drops both", marks=pytest.mark.slow)])
async def test_one_node_adds_two_addresses_and_removes_one_although_a_wildcard_answers(
    fault: str, world: World, tmp_path: Path
) -> None:
    class Faulty(ReloadingDnsProvider):
        async def remove_record(self, before: DnsRecordSet, value: str) -> None:
            doomed = {"keeps both": (), "drops both": before.values}.get(fault, (value,))
            for each in (value,) if world.now_s else doomed:
                await super().remove_record(await self.read_records(before.name, before.kind), each)

    async def sleep(_: float) -> None:
        world.now_s += 60

    star = f"*.{ZONE}"
    with real_knot(tmp_path, free_port(), records=("* 60 A 198.51.100.1",)) as knot:
        write_private(tmp_path / "dns", knot.secret)
        duty = world.duty(dict.fromkeys((star, SHOP, ZONE), ZONE))
        duty.provider = Faulty(Dns(**knot.settings), tmp_path / "dns", WAIT_S)
        duty.name_servers = lambda: AuthoritativeServers((knot.address,), knot.port, answers_s=WAIT_S)
        duty.tries_addresses, duty.sleep = True, sleep
        trial = await world.run(duty)
        said = {"": "", "keeps both": "still has the removed", "drops both": "lacks the test"}
        assert (said[fault] in trial.problem, bool(trial.problem)) == (True, bool(fault))
        assert trial.names == (ZONE, star)
        assert knot.lookup(f"flightmode-test-address.{ZONE}")[0] == ("198.51.100.1",)

        duty.zones, world.now_s = {SHOP: ZONE}, world.now_s + 5
        assert "a wildcard answers for it" in (await world.run(duty, "2")).problem


async def test_each_request_runs_once_also_after_a_restart(world: World) -> None:
    duty = world.duty()
    await duty.work(cast(Any, None))
    assert world.writes == 0
    world.now_s += 5
    await world.run(duty)
    await world.run(duty)
    await world.run(world.duty())
    assert world.writes == 1
    assert (await world.run(world.duty(), "2")).id == "2"
    assert world.writes == 2


async def test_a_slow_server_is_timed(world: World) -> None:
    world.publishes_s[ZONE] = 42.0
    trial = await world.run(world.duty())
    assert (trial.problem, trial.servers, trial.ttl_s) == ("", (("ns1", 42.0),), 300)


async def test_a_server_that_never_has_the_record_of_one_zone_fails(world: World) -> None:
    world.publishes_s = {"other.test": 0.0, ZONE: 181.0}
    trial = await world.run(world.duty({"other.test": "other.test", SHOP: ZONE}))
    assert trial.servers == (("ns1", None),)
    assert trial.problem == f"ns1 lacks the test record {NAME} after 180 s"
    assert world.texts == {NAME: (), "_flightmode-ams.other.test": ()}


async def test_the_ttl_of_a_proxied_name_does_not_count(world: World) -> None:
    ledger = DnsDutyState(records=(DnsRecordSet(SHOP, "A", is_proxied=True),))
    await world.records.compare_and_swap((await world.records.read()).dns, ledger)
    assert (await world.run(world.duty())).ttl_s == 60


async def test_a_busy_provider_is_asked_again_and_a_refusal_is_final(world: World) -> None:
    world.failures["add"] = [DnsError("busy"), DnsError("busy")]
    assert (await world.run(world.duty())).problem == ""
    world.failures["add"] = [DnsRefused("no such token")]
    trial = await world.run(world.duty(), "2")
    assert trial == replace(trial, problem="no such token", servers=(), ttl_s=None)


async def test_a_record_that_stays_is_a_problem(world: World) -> None:
    world.failures["remove"] = [DnsError("busy")] * 3
    trial = await world.run(world.duty())
    assert trial.problem == f"the test record {NAME} was not removed: busy"


def test_any_node_name_makes_one_valid_label() -> None:
    assert trial_record_name("a." + "b" * 61, ZONE) == f"_flightmode-a_{'b' * 49}.{ZONE}"


@pytest.mark.slow
def test_every_node_has_the_duty_if_there_is_a_provider() -> None:
    def places(toml: str) -> list[DutyPlacement]:
        config = parse_config(toml)
        site = site_of(config)
        assert site is not None
        duties = build_entry_duties(config, site, "ams", MemoryStore(MemoryCluster()))
        return [each.where for each in duties if each.name == "dns-trial"]

    plain = with_entry(domains=[SHOP], certificate="own")
    keys = {"provider": "rfc2136", "zones": [ZONE], "server": "127.0.0.1"}
    assert places(plain) == []
    assert places(with_entry(domains=[SHOP], certificate="own", dns=keys)) == [DutyPlacement.EVERYWHERE]
