"""`provision` gives the standbys an extension's package before the primary."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from flightmode.model.monitoring.status import Status
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout import provision, rolling_restarts
from flightmode.provision.step import HostPlan, ProvisionStep
from tests.unit.provision.plan_setup import CONFIG

STEPS = (
    ProvisionStep("mask"),
    ProvisionStep("install", standbys_first=True),
    ProvisionStep("write"),
)


@pytest.mark.parametrize(
    ("primary", "serves", "rounds"),
    [
        ("ams", True, ["fra: mask install", "ams: mask install", "ams: write; fra: write"]),
        ("fra", True, ["ams: mask install", "fra: mask install", "ams: write; fra: write"]),
        (None, False, ["ams: mask install write; fra: mask install write"]),
    ],
)
async def test_only_a_serving_cluster_takes_turns(
    primary: str | None, serves: bool, rounds: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[str] = []

    async def status(*_: object, **__: object) -> Status:
        return Status(writes=primary)

    async def does(plans: Sequence[HostPlan]) -> None:
        seen.append("; ".join(f"{each.name}: {' '.join(each.step_titles)}" for each in plans))

    monkeypatch.setattr(rolling_restarts, "poll_for_primary", status)
    monkeypatch.setattr(provision, "require_no_flight", status)
    plans = [HostPlan(name, (), STEPS, has_database=serves) for name in ("ams", "fra")]
    here = ClusterDir(CONFIG, Path("flightmode.toml"))
    await provision.execute_plans(here, plans, does, print, during_flight=False, wait_s=0)
    assert seen == rounds
