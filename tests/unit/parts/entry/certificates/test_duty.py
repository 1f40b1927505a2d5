"""The duty `certificate` in virtual time, against an authority that enforces the limits."""

import random
from dataclasses import replace

import pytest

from flightmode.errors import AcmeError, DutyLost, StoreUnknown
from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.web.entry import (
    CertificateSubject,
)
from flightmode.parts.entry.certificates.duty import CertificateDuty
from flightmode.parts.entry.certificates.rules.renewal import WEEK_S, build_subject
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.steward.loop import StewardClocks
from simulator.memory.store import MemoryStore
from tests.unit.parts.entry.certificates.certificate_setup import SHOP, START, Authority, World


@pytest.fixture
def world() -> World:
    return World()


async def test_the_first_certificate_comes_in_the_round_after_the_entries_answer(
    world: World,
) -> None:
    world.obstacle, steward = "no addresses", world.steward()
    await world.run(steward, 60, tick_s=5)
    record = await world.record()
    assert (record.problem, record.problem_wall_s, world.placed) == ("no addresses", START, [])
    assert world.etcd.writes == 2, "the account, and the problem once"
    world.obstacle = ""
    await steward.run_round()
    record = await world.record()
    assert (record.pem, record.problem, record.problem_wall_s) == ("pem of order 1", "", 0)
    assert record.renew_wall_s == world.wall_s + 60 * DAY_S


async def test_an_idle_day_costs_few_reads_and_no_write(world: World) -> None:
    steward = world.steward()
    await world.run(steward, 10, tick_s=5)
    world.etcd.reads = world.etcd.writes = world.questions = 0
    await world.run(steward, DAY_S, tick_s=20)
    assert (world.etcd.writes, world.questions) == (0, 3)
    assert 100 < world.etcd.reads < 150


@pytest.mark.parametrize("fate", ["refused", "lost"])
@pytest.mark.parametrize("write", range(4))
async def test_no_failed_write_costs_a_certificate(world: World, write: int, fate: str) -> None:
    world.etcd.fates = [""] * write + [fate]
    with pytest.raises(StoreUnknown):
        await world.steward().run_round()
    await world.run(world.steward(), 70, tick_s=5)
    (url,) = world.issued
    assert (await world.record()).pem == f"pem of {url}"


async def test_a_steward_that_was_overtaken_orders_nothing(world: World) -> None:
    async def overtaken(*_: object) -> str:
        await world.steward().run_round()
        return ""

    records, clocks = EntryRecords(world.etcd, "main"), StewardClocks(lambda: 0.0, lambda: START)
    with pytest.raises(DutyLost):
        await CertificateDuty(records, SHOP, Authority(world, SHOP), overtaken, clocks).run_round()
    assert world.placed == [START]


@pytest.mark.parametrize("skew_s", [-400 * DAY_S, 400 * DAY_S])
async def test_a_wrong_clock_renews_neither_early_nor_late(world: World, skew_s: float) -> None:
    await world.run(world.steward(skew_s=skew_s), 100 * DAY_S, tick_s=DAY_S)
    assert world.placed == [START, START + 60 * DAY_S]


async def test_a_silent_authority_is_a_problem_only_when_the_renewal_is_due(world: World) -> None:
    steward = world.steward()
    await steward.run_round()
    world.is_silent = True
    await world.run(steward, 60 * DAY_S, tick_s=DAY_S)
    assert not (await world.record()).problem
    world.questions = 0
    await world.run(steward, HOUR_S, tick_s=5)
    record = await world.record()
    assert (record.pem, record.problem) == ("pem of order 1", "the authority does not answer")
    assert (len(world.placed), world.questions) == (1, 4)
    world.is_silent = False
    await steward.run_round()
    assert (await world.record()).pem == "pem of order 2"


async def test_failed_validations_keep_the_old_certificate_and_the_limit(world: World) -> None:
    await world.run(world.steward(), 60 * DAY_S, tick_s=DAY_S)
    world.validates, due_s = False, world.wall_s
    for _ in range(180):
        await world.run(world.steward(), 60, tick_s=60)
    assert [(each - due_s) / 60 for each in world.invalid] == [0, 1, 5, 20, 80, 140]
    record = await world.record()
    assert (record.pem, record.problem_wall_s) == ("pem of order 1", due_s)
    assert record.problem.startswith("the validation failed. The next attempt is on 2027-03-16")
    assert record.attempts.order is None


async def test_retry_after_holds_for_the_next_holder_too(world: World) -> None:
    world.refusal = AcmeError("too many", retry_after_s=5 * HOUR_S)
    await world.steward().run_round()
    world.refusal = None
    await world.run(world.steward(), DAY_S)
    assert world.placed == [START, START + 5 * HOUR_S]


@pytest.mark.parametrize(
    "other",
    [
        build_subject(SHOP.directory, ("shop.test", "www.test")),
        CertificateSubject("https://b.test", SHOP.domains),
    ],
)
async def test_other_domains_or_another_authority_get_an_order_at_once(world: World, other: CertificateSubject) -> None:
    await world.steward().run_round()
    world.window = (START + 70 * DAY_S, START + 71 * DAY_S)
    await world.steward(other).run_round()
    record = await world.record()
    assert (record.pem, CertificateSubject(record.directory, record.domains)) == (
        "pem of order 2",
        other,
    )


async def test_an_authority_that_revokes_everything_gets_four_orders_a_week(world: World) -> None:
    world.window = (START - 2 * HOUR_S, START - HOUR_S)
    await world.run(world.steward(), WEEK_S)
    assert world.placed == [START + each * 6 * HOUR_S for each in range(4)]
    assert "5 certificates a week" in (await world.record()).problem


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_in_a_year_of_troubles_the_site_always_has_a_certificate(seed: int) -> None:
    """`Authority` asserts the limits."""
    world, dice = World(life_s=45 * DAY_S), random.Random(seed)
    await world.steward().run_round()
    while world.wall_s < START + 365 * DAY_S:
        world.obstacle = "an entry is down" if dice.random() < 0.2 else ""
        world.validates, world.is_silent = dice.random() > 0.3, dice.random() < 0.1
        world.window = (START - 1, START) if dice.random() < 0.1 else None
        world.etcd.fates = dice.choices(("", "", "lost", "refused"), k=4)
        steward = world.steward(skew_s=dice.choice((0, 0, -90 * DAY_S, 90 * DAY_S)))
        await world.run(steward, 300, tick_s=60)
        await world.run(steward, DAY_S, tick_s=8 * HOUR_S)
        record = await world.record()
        assert record.pem
        assert record.ends_wall_s > world.wall_s + 5 * DAY_S
    assert len(world.issued) >= 12
    assert len(record.issuances) <= 5


async def test_sealing_replaces_the_keys_that_the_witness_has_seen_once() -> None:
    world = World(window=(START + 60 * DAY_S, START + 61 * DAY_S))
    await world.run(world.steward(), HOUR_S)
    records = EntryRecords(MemoryStore(world.cluster), "main")
    stored = (await records.read()).certificate
    before = replace(stored.value, is_sealed=False)
    await records.compare_and_swap(stored, before)
    world.obstacle = "not yet"
    await world.run(world.steward(), 8 * HOUR_S)
    assert (await world.record()).pem == before.pem != ""
    world.obstacle = ""
    await world.run(world.steward(), DAY_S)
    after = await world.record()
    assert (after.is_sealed, after.is_exposed, len(world.issued)) == (True, False, 2)
    assert after.account_key != before.account_key
    assert after.fingerprint != before.fingerprint
