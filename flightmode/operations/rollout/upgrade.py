"""Upgrade Flightmode or Debian's packages, one machine at a time."""

import asyncio
from collections.abc import Mapping
from functools import partial

from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import nothing_is_unfinished
from flightmode.operations.local.progress import Report
from flightmode.operations.rollout.rolling import Rolling, primary_of
from flightmode.provision import apt_upgrade
from flightmode.provision.apply import plan_all
from flightmode.provision.desired import Wanted
from flightmode.provision.plan import Plan
from flightmode.provision.release.wheels import NOTHING_NEW, build
from flightmode.remote.port import Remote

_ROUNDS = 4
"""Packages; then what runs old files, or a reboot; and once more, should that have left some."""


async def of_flightmode(here: ClusterDir, *, wait_s: float, report: Report) -> tuple[Rolling, str]:
    """The upgrade to the version that runs here, and its name.

    Raises RequestWrong: the cluster is not healthy.
    """
    nothing_is_unfinished(here)
    await primary_of(here)
    report("building the Flightmode packages")
    release = await asyncio.to_thread(build)
    planner = partial(plan_all, here.config, release=release, fence_too=True)
    return Rolling(here, planner, release, wait_s=wait_s, report=report), release.name


def of_debian(here: ClusterDir, *, wait_s: float, report: Report) -> Rolling:
    """The upgrade of Debian's packages.  Raises RequestWrong."""

    async def planner(hosts: list[Wanted], remotes: Mapping[str, Remote]) -> list[Plan]:
        return await apt_upgrade.plan_all(here.config, hosts, remotes)

    return Rolling(here, planner, NOTHING_NEW, wait_s=wait_s, report=report, rounds=_ROUNDS)
