"""When an idle proxy probes the primary, with which login, and which refusals count."""

from collections.abc import Mapping
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.model.traffic.proxy_traffic import EVERY_S, IdleProbeResult, PoolCounts, ProxySample
from flightmode.proxy.probe_primary_when_idle import DefaultLogin, IdleProber, Login, find_default_login
from tests.unit.proxy.settings_setup import NODES

SHOP, BLOG, DEFAULT = ("shop", "app"), ("blog", "app"), ("postgres", "app")
UNREACHABLE = {"result": "unreachable", "why": "timed out"}


def refused(sqlstate: str, *, listed: bool = True) -> dict[str, object]:
    return {"result": "refused", "sqlstate": sqlstate, "why": f"no: {sqlstate}", "listed": listed}


class Night:
    """A prober in virtual time.  Each login passes, unless it is in `answers`."""

    def __init__(self, given: DefaultLogin | None = None) -> None:
        self.now_s = 0.0
        self.answers: dict[Login | None, Mapping[str, Any]] = {}
        self.port: str | None = None
        self.tried: list[Login | None] = []
        self.served: dict[Login, int] = {}
        self.prober = IdleProber(self.attempt, self.knock, lambda: given, lambda: self.now_s)

    async def attempt(self, login: Login | None) -> Mapping[str, Any]:
        self.tried.append(login)
        return self.answers.get(login, {"result": "passed"})

    async def knock(self) -> str | None:
        return self.port

    def observe(self) -> IdleProbeResult:
        pools = tuple(PoolCounts(*login, count) for login, count in self.served.items())
        return self.prober.observe_traffic(ProxySample(self.now_s, pools))

    def serves(self, *logins: Login) -> None:
        for login in logins:
            self.served[login] = self.served.get(login, 0) + 1
            self.observe()

    async def passes(self, seconds: float) -> IdleProbeResult:
        for _ in range(round(seconds / EVERY_S)):
            self.now_s += EVERY_S
            await self.prober.probe_if_due()
        return self.observe()


async def test_a_busy_proxy_never_probes_and_an_idle_one_every_15_seconds() -> None:
    night = Night(DefaultLogin(DEFAULT, must_work=True))
    for _ in range(6):
        night.serves(SHOP)
        await night.passes(10)
    assert night.tried == []
    night.serves(BLOG, SHOP)
    assert await night.passes(60) == IdleProbeResult()
    assert night.tried == [SHOP] * 4


@pytest.mark.parametrize("answer", [UNREACHABLE, *map(refused, ("28P01", "28000", "42501", "53300", "57P03"))])
async def test_a_broken_way_fails_until_a_client_is_served(answer: dict[str, str]) -> None:
    """The configured login would pass, but it is not the one that clients need."""
    night = Night(DefaultLogin(DEFAULT, must_work=True))
    night.serves(SHOP)
    night.answers[SHOP] = answer
    assert await night.passes(30) == IdleProbeResult(15.0, answer["why"])
    night.serves(SHOP)
    assert night.observe() == IdleProbeResult()


@pytest.mark.parametrize("answer", [refused("3D000"), refused("28P01", listed=False)])
async def test_a_dropped_database_or_a_clients_old_password_is_no_outage(
    answer: dict[str, str],
) -> None:
    night = Night()
    night.serves(SHOP)
    night.answers[SHOP] = answer
    assert await night.passes(60) == IdleProbeResult()
    assert night.tried == [SHOP, None, None, None, None]
    night.answers[None] = UNREACHABLE
    assert await night.passes(30) == IdleProbeResult(15.0, "timed out")


async def test_one_retired_application_is_no_outage() -> None:
    night = Night()
    night.serves(SHOP, BLOG)
    night.answers[BLOG] = refused("28000")
    assert await night.passes(60) == IdleProbeResult()


@pytest.mark.parametrize(
    ("must_work", "has_worked", "fails"),
    [(True, False, True), (False, True, True), (False, False, False)],
)
async def test_a_guessed_login_must_pass_the_rules_only_if_it_is_known_to(
    must_work: bool, has_worked: bool, fails: bool
) -> None:
    night = Night(DefaultLogin(DEFAULT, must_work))
    await night.passes(5 if has_worked else 0)
    night.answers[DEFAULT] = refused("28000")
    assert bool((await night.passes(40)).failing_s) == fails


async def test_the_own_port_counts_and_a_pause_or_a_new_primary_begins_anew() -> None:
    night = Night()
    night.port = "closed"
    assert await night.passes(20) == IdleProbeResult(15.0, "closed")
    night.prober.on_new_primary()
    assert night.observe() == IdleProbeResult()
    assert await night.passes(10) == IdleProbeResult(5.0, "closed")
    night.answers[None] = {"result": "skipped"}
    assert await night.passes(5) == IdleProbeResult()


async def test_a_probe_that_fails_while_a_client_is_served_does_not_count() -> None:
    class Overtaken(Night):
        async def knock(self) -> str | None:
            self.serves(SHOP)
            return "closed"

    assert await Overtaken().passes(5) == IdleProbeResult()


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ("", DefaultLogin(DEFAULT, must_work=True)),
        ("[proxy.databases.shop]", DefaultLogin(SHOP, must_work=True)),
        (
            '[[postgres.hba]]\ndatabase = "shop"\nuser = "app"\naddress = "10.0.0.0/8"',
            DefaultLogin(DEFAULT, must_work=False),
        ),
        ('[proxy]\nusers_file = "/etc/users"', None),
        ('[proxy.auth_query]\nuser = "asker"\nsecret_file = "/etc/asker"', None),
    ],
)
def test_the_configured_login(more: str, expected: DefaultLogin | None) -> None:
    assert find_default_login(parse_config(NODES + more), "app") == expected
