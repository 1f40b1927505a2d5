"""A rolling change does not switch over to a standby on which an extension fails."""

import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

import pytest

from flightmode.errors import RequestRefused
from flightmode.model.monitoring.status import Status, StatusNode
from flightmode.operations.checks.extensions_before_switchover import UNLOADABLE
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.rollout import rolling_update
from flightmode.operations.rollout.apply_config import config_only_rollout
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.remote.port import RemoteCommandResult


class SwitchesOver(Exception):
    """The command has asked the cluster for the switchover."""


@dataclass
class Node:
    in_shop: RemoteCommandResult

    async def run(self, command: str, *, stdin: bytes) -> RemoteCommandResult:
        if stdin != UNLOADABLE.encode():
            return RemoteCommandResult(0, json.dumps(["postgres", "shop"]), "")
        return self.in_shop if "PGDATABASE=shop" in command else WELL


WELL, OLDER = (
    RemoteCommandResult(0, "[]", ""),
    RemoteCommandResult(0, '["no function halfvec_in"]', ""),
)
BROKEN = RemoteCommandResult(3, "", "ERROR:  no file timescaledb-2.19.2")


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("primary", "standby", "refusal"),
    [
        (WELL, WELL, ""),
        (OLDER, WELL, ""),
        (OLDER, OLDER, ""),
        (BROKEN, BROKEN, ""),
        (WELL, OLDER, r"fail on fra: no function halfvec_in \(database shop\)"),
        (OLDER, BROKEN, "fail on fra: no file timescaledb-2.19.2"),
    ],
)
async def test_only_an_error_that_the_primary_lacks_stops_it(
    toml: Path,
    monkeypatch: pytest.MonkeyPatch,
    primary: RemoteCommandResult,
    standby: RemoteCommandResult,
    refusal: str,
) -> None:
    nodes = {"ams": Node(primary), "fra": Node(standby)}

    async def status(_: object) -> Status:
        names = ("ams", "fra", "wit")
        return Status(nodes=tuple(StatusNode(n, heard=True, streaming=n == "fra") for n in names))

    @asynccontextmanager
    async def remotes(_: object, hosts: Sequence[DesiredHost]) -> AsyncIterator[Mapping[str, Node]]:
        yield {each.name: nodes[each.name] for each in hosts}

    def by_operator(*_: object) -> NoReturn:
        raise SwitchesOver

    monkeypatch.setattr(rolling_update, "fetch_status", status)
    monkeypatch.setattr(rolling_update, "connect_to_hosts", remotes)
    monkeypatch.setattr(rolling_update, "operator_client", by_operator)
    with pytest.raises(RequestRefused if refusal else SwitchesOver, match=refusal or None):
        await config_only_rollout(load_cluster_dir(toml), wait_s=1, report=ignore_progress).switch_over("ams")
