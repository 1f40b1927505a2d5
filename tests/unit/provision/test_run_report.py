"""Tests how a run's time is split between installing Debian's packages and all other work."""

import asyncio

import pytest

from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.apply import run_plans
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.provision.run_timing import split_time_by_phase, total_covered_s
from flightmode.remote.port import RemoteCommandResult

INSTALL = "apt-get install"


def installed(host: str, began_s: float, ended_s: float) -> ProvisionProgress:
    took_s = ended_s - began_s
    return ProvisionProgress(host, 1, 2, "", ended=True, took_s=took_s, debian=True, ended_s=ended_s)


def test_what_hosts_do_side_by_side_is_counted_once() -> None:
    assert total_covered_s([]) == 0.0
    assert total_covered_s([(2.0, 5.0), (1.0, 3.0), (2.5, 2.6), (7.0, 8.0)]) == 5.0


def test_the_stretches_of_a_run_are_all_of_it() -> None:
    steps = [
        ProvisionProgress("ams", 1, 2, "", ended=False, debian=True),
        installed("ams", 110.0, 150.0),
        installed("fra", 112.0, 160.0),
        ProvisionProgress("wit", 2, 2, "", ended=True, took_s=30.0, ended_s=160.0),
    ]
    went = split_time_by_phase(steps, began_s=100.0, stepped_s=110.0, settled_s=175.0, ended_s=180.0)
    assert (went.packages_s, went.without_packages_s, went.total_s) == (50.0, 30.0, 80.0)
    assert (went.making_s, went.steps_s, went.settling_s) == (10.0, 15.0, 5.0)
    assert str(went).startswith("50 s for Debian's packages, 30 s for the rest (10 s to inspect")
    assert sum(went.as_json()[name] for name in ("ours_s", "packages_s")) == 80.0


class Installing:
    """A host on which only the installation of packages takes time."""

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        await asyncio.sleep(0.2 if INSTALL in command else 0.0)
        return RemoteCommandResult(0, "", "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError("nothing is written here")

    async def close(self) -> None:
        """There is no connection to close."""


@pytest.mark.slow
async def test_a_step_that_was_carried_out_says_whose_time_it_was() -> None:
    steps = (
        ProvisionStep("install etcd", INSTALL, debian=True),
        ProvisionStep("start", "systemctl start"),
    )
    said = list[ProvisionProgress]()
    await run_plans([HostPlan("ams", (), steps)], {"ams": Installing()}, FlightmodeRelease(""), said.append)
    # A step that takes over a second is also reported while it runs.
    said = [step for step in said if step.ended]
    assert [step.debian for step in said] == [True, False]
    went = split_time_by_phase(
        said,
        began_s=said[0].ended_s - said[0].took_s,
        stepped_s=said[0].ended_s - said[0].took_s,
        settled_s=said[1].ended_s,
        ended_s=said[1].ended_s,
    )
    assert went.packages_s == pytest.approx(said[0].took_s)
    assert went.packages_s >= 0.2
    assert went.steps_s == pytest.approx(said[1].ended_s - said[0].ended_s)
