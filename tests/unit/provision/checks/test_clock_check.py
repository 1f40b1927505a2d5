"""Tests which clock is blamed when the hosts and the operator's machine disagree on the time."""

import time
from dataclasses import dataclass

import pytest

from flightmode.errors import HostUnfit
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.checks.clock_check import SYNCHRONISED, ClockOffset, HostClock, clocks_disproving_ours
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import CONFIG, want

OURS = "the clock of this machine"


@dataclass
class Host:
    """A bare host that passes every check, except perhaps that of its clock."""

    ahead_s: float
    synchronised: bool = False

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        if command == SYNCHRONISED:
            return RemoteCommandResult(0, "yes\n" if self.synchronised else "no\n", "")
        clock_s = time.time() + self.ahead_s
        return RemoteCommandResult(0, f"os debian 12\nmachine x86_64\nfree 9000\nclock {clock_s}\nend\n", "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError("nothing is changed")

    async def close(self) -> None:
        """There is no connection to close."""


async def problems(**hosts: Host) -> list[str]:
    with pytest.raises(HostUnfit) as caught:
        await plan_all_hosts(CONFIG, [want(name) for name in hosts], hosts, NOTHING_NEW)
    return caught.value.message.split("\n  ")


def blamed(told: list[str]) -> list[str]:
    return [OURS if each.startswith(OURS) else each.split(" has a clock ")[0] for each in told]


@pytest.mark.parametrize(("ahead_s", "how"), [(90.0, "behind"), (-90.0, "ahead of")])
async def test_hosts_that_agree_with_each_other_show_that_our_clock_is_wrong(ahead_s: float, how: str) -> None:
    (told,) = await problems(ams=Host(ahead_s), fra=Host(ahead_s + 0.5), wit=Host(ahead_s))
    assert told.startswith(OURS)
    assert f" s {how} the time on ams, fra, wit" in told
    assert "set the clock here: `sudo timedatectl set-ntp true`" in told


async def test_one_host_is_believed_only_if_it_is_synchronised() -> None:
    assert blamed(await problems(ams=Host(90, synchronised=True))) == [OURS]
    assert blamed(await problems(ams=Host(90))) == ["ams"]


async def test_a_host_that_differs_from_a_synchronised_one_is_named_too() -> None:
    told = await problems(ams=Host(90, synchronised=True), fra=Host(90), wit=Host(-300))
    assert blamed(told) == [OURS, "wit"]
    assert float(told[1].split("off by ")[1].split()[0]) == pytest.approx(-390, abs=2)


async def test_our_clock_is_not_blamed_while_a_host_agrees_with_it() -> None:
    told = await problems(ams=Host(90, synchronised=True), fra=Host(90), wit=Host(0))
    assert blamed(told) == ["ams", "fra"]


@pytest.mark.parametrize("synchronised", [False, True])
async def test_hosts_that_differ_from_each_other_show_nothing(synchronised: bool) -> None:
    told = await problems(ams=Host(90, synchronised), fra=Host(-90, synchronised))
    assert blamed(told) == ["ams", "fra"]


def test_a_host_that_answers_slowly_still_agrees_with_the_others() -> None:
    clocks = [HostClock("ams", ClockOffset(89.9, 90.1)), HostClock("fra", ClockOffset(70.0, 90.1))]
    assert clocks_disproving_ours(clocks) == clocks
