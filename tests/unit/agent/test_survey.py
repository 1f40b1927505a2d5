"""How soon a node repeats its readiness check."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent import failover_readiness_survey
from flightmode.agent.clock import SystemClock
from flightmode.decide.next_decision import decide
from flightmode.errors import FileMissing
from flightmode.health.facts import HealthFacts
from flightmode.health.standby_checks import check_proxies_reach_standby, check_settings_match
from flightmode.model.cluster.action import Publish
from flightmode.model.cluster.failover_readiness_results import NodeReadiness, SecretsProgress
from flightmode.model.cluster.view import View
from tests.unit.views import POLICY, member, seen, store
from tests.unit.views import view as healthy_view
from tests.wait import until

PROXY = "10.0.0.9"
WITHOUT_PROXY = NodeReadiness()
WITH_PROXY = NodeReadiness(clients=(PROXY,))


class Node:
    """A fake node whose readiness checks give these results in turn, and then the last one again."""

    def __init__(self, *results: NodeReadiness) -> None:
        self.results = results
        self.looks = 0

    async def well(self) -> list[str]:
        return [node.name for node in POLICY.nodes]

    async def readiness(self, proxies: tuple[str, ...]) -> NodeReadiness:
        self.looks += 1
        return self.results[min(self.looks, len(self.results)) - 1]


class Standby:
    """The surveyor of fra, and the findings that its results give beside those of the primary."""

    def __init__(self, node: Node, state_dir: Path) -> None:
        self.surveyor = failover_readiness_survey.ReadinessSurveyor(SystemClock(), node, node, state_dir)
        self.of_primary = WITHOUT_PROXY
        self.codes_ever = set[str]()

    def build_view(self) -> View:
        own = member("fra", readiness=self.surveyor.seen.readiness)
        members = store(seen(member("ams", readiness=self.of_primary)), seen(own), seen(member("wit")))
        return healthy_view("fra", store=members, policy=replace(POLICY, proxies=(PROXY,)))

    def list_codes(self) -> set[str]:
        view = self.build_view()
        facts = HealthFacts("fra", view.now_s, view.wall_s, view.policy, view.store, "ams", "", proxies=(PROXY,))
        return {finding.code for finding in (*check_proxies_reach_standby(facts), *check_settings_match(facts))}

    def watch(self) -> View:
        """The surveyor calls this before each check, so no result goes unjudged."""
        self.codes_ever |= self.list_codes()
        return self.build_view()


@asynccontextmanager
async def survey(node: Node, state_dir: Path) -> AsyncIterator[Standby]:
    """Yield a standby that has done its first check, and whose next regular one is an hour away."""
    standby = Standby(node, state_dir)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(failover_readiness_survey, "_CONNECTS_S", 0.01)
        patch.setattr(failover_readiness_survey, "_SOON_S", 0.01)
        patch.setattr(failover_readiness_survey, "READINESS_EVERY_S", 3600.0)
        running = asyncio.create_task(standby.surveyor.run(standby.watch))
        try:
            await until(lambda: standby.surveyor.seen.readiness is not None, "the first check", 60)
            yield standby
        finally:
            running.cancel()
            await asyncio.wait({running})


async def test_a_proxy_that_has_just_started_is_never_called_cut_off(tmp_path: Path) -> None:
    node = Node(WITHOUT_PROXY, WITHOUT_PROXY, WITHOUT_PROXY, WITH_PROXY)
    async with survey(node, tmp_path) as standby:
        standby.of_primary = WITH_PROXY
        await until(lambda: node.looks == 4, "the standby has seen the proxy", 60)
    assert standby.codes_ever == set()


async def test_a_proxy_that_stays_away_is_reported_until_it_comes(tmp_path: Path) -> None:
    node = Node(WITHOUT_PROXY)
    async with survey(node, tmp_path) as standby:
        standby.of_primary = WITH_PROXY
        await until(lambda: standby.list_codes() == {"FM673"}, "the finding", 60)
        node.results = (WITH_PROXY,)
        await until(lambda: not standby.list_codes(), "its end", 60)


async def test_a_node_checks_again_when_another_has_lost_a_proxy(tmp_path: Path) -> None:
    """Otherwise the primary would report a stopped proxy for 25 s more, while the standby misses it."""
    node = Node(WITH_PROXY)
    async with survey(node, tmp_path) as standby:
        standby.of_primary = WITH_PROXY
        await until(lambda: node.looks == 2, "a check after the proxy has come", 10)
        standby.of_primary = WITHOUT_PROXY
        await until(lambda: node.looks == 3, "a check after it has gone", 10)


async def test_settings_that_both_nodes_got_do_not_differ_until_the_next_regular_check(tmp_path: Path) -> None:
    reloaded = replace(WITHOUT_PROXY, settings=("work_mem=1111",))
    async with survey(Node(WITHOUT_PROXY, reloaded), tmp_path) as standby:
        standby.of_primary = reloaded
        assert standby.list_codes() == {"FM671"}
        await until(lambda: not standby.list_codes(), "the standby has checked again", 60)


async def test_a_node_publishes_a_change_of_its_secrets_without_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failover_readiness_survey, "_SECRETS_EVERY_S", 0.0)
    changed = SecretsProgress(is_renewing=True)
    looks = iter((SecretsProgress(), None))

    def read_secrets() -> SecretsProgress:
        if (found := next(looks, changed)) is None:
            raise FileMissing("it is being replaced")
        return found

    surveyor = failover_readiness_survey.ReadinessSurveyor(SystemClock(), Node(), None, tmp_path, read_secrets)
    running = asyncio.create_task(surveyor.run(lambda: None))
    try:
        await until(lambda: surveyor.seen.secrets == changed, "the change is seen", 60)
    finally:
        running.cancel()
        await asyncio.wait({running})
    actions = decide(healthy_view("fra", survey=surveyor.seen)).actions
    assert [each.member.secrets for each in actions if isinstance(each, Publish)] == [changed]
