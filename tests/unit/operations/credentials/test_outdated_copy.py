"""Tests a second copy of the cluster's directory, and `status` during a change of a password."""

import asyncio
import json
import shutil
import subprocess
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from flightmode.api.routes.password_rotation_status import PasswordRoutes
from flightmode.errors import DirectoryOutdated, NodeUnreachable
from flightmode.operations.checks import stale_local_passwords
from flightmode.operations.checks.unfinished_password_changes import fetch_password_findings
from flightmode.operations.clients.api import NodeResponse
from flightmode.operations.credentials.rotate_app_password import PasswordChange
from flightmode.operations.credentials.rotate_internal_passwords import renew_passwords
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.pki import write_private
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE, PATH, refuse_outdated_directory
from flightmode.remote.port import RemoteCommandResult
from tests.house.typable import is_a_command
from tests.unit.commands import flightmode
from tests.unit.operations.databases_setup import Cluster, cluster, here, template
from tests.unit.operations.fake_cluster import Cut, Machine, World

__all__ = ["cluster", "here", "template"]


@dataclass
class Node:
    """The API of a node that has the secrets of the last rollout."""

    secrets: Path

    async def get(self, node: str, _: str) -> NodeResponse:
        answer = await PasswordRoutes(self.secrets).get_rotation(cast("Any", None))
        return NodeResponse(node, 200, json.loads(bytes(answer.body)))

    async def get_from_all(self, path: str) -> tuple[list[NodeResponse], dict[str, object]]:
        return [await self.get("ams", path)], {}


def copy_of(here: ClusterDir, name: str) -> ClusterDir:
    return load_cluster_dir(shutil.copytree(here.path.parent, here.path.parents[1] / name) / here.path.name)


def test_a_copy_that_has_missed_any_stage_is_refused(
    here: ClusterDir,
    cluster: Cluster,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    change, node = (
        PasswordChange(here, cluster, "app", 1.0, ignore_progress),
        Node(here.path.parents[1] / "web"),
    )
    before = copy_of(here, "before")
    asyncio.run(change.begin())
    between = copy_of(here, "between")
    asyncio.run(change.finish())
    fake = Machine.run

    async def run(self: Machine, command: str, **_: Any) -> RemoteCommandResult:
        said = (await fake(self, command)).out
        lines = "\n".join(each for each in command.splitlines() if LAST_CHANGE in each)
        script = lines.replace(PATH, str(node.secrets / Path(PATH).name))
        return RemoteCommandResult(0, await asyncio.to_thread(subprocess.getoutput, script) + f"\n{said}", "")

    async def plan(copy: ClusterDir, name: str) -> None:
        host = load_desired_host(copy, name)
        await plan_all_hosts(copy.config, [host], {name: Machine(World(alive={name}), host)}, None)

    monkeypatch.setattr(Machine, "run", run)
    monkeypatch.setattr(stale_local_passwords, "operator_client", lambda *_: nullcontext(node))
    for old in (before, between):
        with pytest.raises(DirectoryOutdated, match="fra has a change"):
            asyncio.run(plan(old, "fra"))
        with pytest.raises(DirectoryOutdated):
            asyncio.run(renew_passwords(old, World(), wait_s=1.0, report=ignore_progress))
        ran = flightmode(capsys, "url", "--database", "shop", "--config", old.path)
        assert (ran.status, ran.out, "FM813" in ran.err) == (78, "", True)
    write_private(here.path.parent / "secrets" / "owner-reports", "by-hand\n")
    asyncio.run(plan(here, "fra"))
    ran = flightmode(capsys, "url", "--database", "shop", "--config", here.path)
    assert (ran.status, ran.err) == (0, "")


@pytest.mark.slow
async def test_status_names_the_next_command_until_the_change_is_finished(here: ClusterDir, cluster: Cluster) -> None:
    async def remedies() -> list[str]:
        node = cast("Any", Node(here.path.parents[1] / "web"))
        found = [each.remedy for each in await fetch_password_findings(node, ["ams", "fra"])]
        assert all(map(is_a_command, found))
        return found

    change = PasswordChange(here, cluster, "app", 1.0, ignore_progress)
    cluster.cut_at("rollout 2")
    with pytest.raises(Cut):
        await change.begin()
    assert await remedies() == ["flightmode passwords change app"]
    await change.begin()
    assert await remedies() == ["flightmode passwords finish app"]
    await change.finish()
    assert await remedies() == []


async def test_a_node_that_does_not_tell_its_passwords_is_unknown() -> None:
    nodes = AsyncMock()
    nodes.get.side_effect = [
        NodeUnreachable("late"),
        NodeResponse("b", 500, {}),
        NodeResponse("c", 404, {}),
    ]
    found = await fetch_password_findings(nodes, ["a", "b", "c"])
    assert [(each.code, each.node) for each in found] == [("FM680", "a"), ("FM680", "b"), ("FM680", "c")]


def test_a_list_that_can_not_be_read_is_refused_and_a_missing_one_is_not(tmp_path: Path) -> None:
    command = LAST_CHANGE.replace(PATH, str(tmp_path / "changes"))
    refuse_outdated_directory("fra", subprocess.getoutput(command), ())
    (tmp_path / "changes").mkdir()
    with pytest.raises(DirectoryOutdated, match="fra can't read"):
        refuse_outdated_directory("fra", subprocess.getoutput(command), ())
