"""Tests the command line of `deploy` and `rollback`."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from flightmode.cli.commands import deploy, releases
from flightmode.config import parse_config
from flightmode.config.app import Application
from flightmode.errors import NodeUnreachable, RequestWrong
from flightmode.model.app.releases import DeployResult
from flightmode.operations.checks import flight_guard
from flightmode.operations.clients.api import NodeResponse
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE, CiAccess, render_ci_secret
from flightmode.parts.app.deploy.orders import commands
from flightmode.parts.app.deploy.orders.commands import CiOrders, ClusterPacking
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.release.archive import PackedRelease
from tests.unit.commands import flightmode
from tests.unit.config.text.entry_edit_setup import TEXT
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Site


@pytest.fixture(autouse=True)
def _older_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The nodes take no orders.  tests/contract/test_release_client.py has some that do."""

    async def get(node: str, _: str) -> NodeResponse:
        return NodeResponse(node, 404, {})

    monkeypatch.delenv(SECRET_VARIABLE, raising=False)
    monkeypatch.setattr(commands, "operator_client", lambda *_: nullcontext(SimpleNamespace(get=get)))


@pytest.mark.slow
def test_the_verbs_wait_for_the_landing_and_print_json(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    site, path = Site(monkeypatch), tmp_path / "flightmode.toml"

    async def nobody_flies(_: object, *, during_flight: bool, **__: object) -> None:
        if not during_flight:
            raise RequestWrong("jo is flying")

    monkeypatch.setattr(deploy, "require_no_flight", nobody_flies)
    monkeypatch.setattr(deploy, "refuse_known_flight", nobody_flies)
    monkeypatch.setattr(deploy, "Deployer", partial(Deployer, connect=site.connect))
    monkeypatch.setattr(
        deploy,
        "pack_release",
        lambda _, rev, __: PackedRelease(rev.lower(), rev, "", b"source", "Not deployed"),
    )
    monkeypatch.setattr(deploy, "load_cluster_dir", lambda _: site.cluster_dir)
    anyway = ("-c", path, "--during-flight")
    assert "jo is flying" in flightmode(capsys, "rollback", "-c", path).err
    first = flightmode(capsys, "deploy", *anyway)
    assert "head runs on ams and fra" in first.out
    assert "Before you fly" in first.out
    assert "Not deployed" in first.err
    assert first.err.count("Using SSH") == 1
    second = flightmode(capsys, "deploy", "--commit", "b", "--json", *anyway).json
    assert (second["release"], second["previous"], second["migrated"]) == ("b", "head", True)
    assert flightmode(capsys, "rollback", "--json", *anyway).json["release"] == "head"
    failed = flightmode(capsys, "deploy", *anyway, "--", "sh", "-c", "exit 1", "{host}")
    assert failed.status == 75
    assert failed.err.endswith("-- sh -c 'exit 1' '{host}'\n")


def test_only_a_known_flight_stops_a_rollback(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(monkeypatch, WITH_ENTRY + "[people.jo]\n")

    async def best(*_: object) -> NodeResponse:
        if not site.nodes_answer:
            raise NodeUnreachable("no node answers")
        return NodeResponse("wit", 200, {"flight": {"by": "jo", "landed_wall_s": None}})

    nodes = nullcontext(SimpleNamespace(get_best=best))
    monkeypatch.setattr(flight_guard, "operator_client", lambda *_: nodes)
    monkeypatch.setattr(deploy, "Deployer", partial(Deployer, connect=site.connect))
    monkeypatch.setattr(deploy, "load_cluster_dir", lambda _: site.cluster_dir)
    for release in "ab":
        asyncio.run(site.deploy(release))
    assert "jo is flying" in flightmode(capsys, "rollback").err
    site.nodes_answer = False
    assert "can't check whether" in flightmode(capsys, "deploy", "--", "true", "{host}").err
    ran = flightmode(capsys, "rollback")
    assert (ran.status, site.releases) == (0, ["a", "a"])
    assert "Skipping the check whether the owner is flying" in ran.err
    assert "Skipping the drains" in ran.err


@pytest.mark.slow
def test_without_the_nodes_the_releases_are_listed_and_one_is_chosen(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(monkeypatch)
    for module in (deploy, releases):
        monkeypatch.setattr(module, "Deployer", partial(Deployer, connect=site.connect))
        monkeypatch.setattr(module, "load_cluster_dir", lambda _: site.cluster_dir)
    assert "no release yet" in flightmode(capsys, "releases").out
    for release in ("aaaa1-x", "bbbb1-x", "bbbb2-x", "cccc1-x"):
        asyncio.run(site.deploy(release))
    site.nodes_answer = False
    listed = flightmode(capsys, "releases", "--json").json["releases"]
    assert [(each["release"], each["state"], each["by"]) for each in listed[:2]] == [
        ("cccc1-x", "current", None),
        ("bbbb2-x", "kept", None),
    ]
    assert flightmode(capsys, "releases").out.splitlines()[1].split()[:3] == ["cccc1-x", "current", "deploy"]
    for typed, refusal in (("bbbb", "several releases"), ("d", "keep no release"), ("", "keep no release")):
        assert refusal in flightmode(capsys, "rollback", typed, "--during-flight").err
    assert site.releases == ["cccc1-x", "cccc1-x"]
    for _ in range(2):
        assert flightmode(capsys, "rollback", "bbbb1", "--during-flight").status == 0
        assert (site.releases, site.history) == (["bbbb1-x", "bbbb1-x"], ["aaaa1-x", "bbbb1-x"])


def test_restart_takes_the_application_or_a_worker_or_a_node(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "flightmode.toml"
    path.write_text(f'{WITH_ENTRY}[app.workers]\nmail = "send"\n')
    monkeypatch.setattr(commands.OwnerOrders, "restart", AsyncMock(return_value=("ams", "fra")))
    for words, processes in ((["--app"], ["web", "worker-mail"]), (["--worker", "mail"], ["worker-mail"])):
        assert flightmode(capsys, "restart", *words, "-c", path, "--json").json["processes"] == processes
    for words, refusal in (([], "one thing"), (["ams", "--app"], "one thing"), (["--worker", "x"], "from: mail")):
        ran = flightmode(capsys, "restart", *words, "-c", path)
        assert (ran.status, refusal in ran.err) == (64, True)


@pytest.mark.slow
def test_ci_needs_no_directory_and_gets_no_ssh(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fetch_settings(_: CiOrders) -> ClusterPacking:
        return ClusterPacking(Application(build="built-by-the-cluster"), None)

    async def deploy_commit(_: CiOrders, packed: PackedRelease, *, despite_findings: bool) -> DeployResult:
        return DeployResult(("ams",), packed.release, restarted=("ams",))

    async def rollback(_: CiOrders, chosen: str | None) -> DeployResult:
        return DeployResult(("ams",), chosen or "a", "b")

    monkeypatch.setenv(SECRET_VARIABLE, render_ci_secret(CiAccess("main", "github", {}, "", "")))
    monkeypatch.setattr(CiOrders, "fetch_packing_settings", fetch_settings)
    monkeypatch.setattr(CiOrders, "deploy_commit", deploy_commit)
    monkeypatch.setattr(CiOrders, "rollback", rollback)
    monkeypatch.setattr(deploy, "pack_release", lambda _, rev, app: PackedRelease(app.build, rev, "", b""))
    monkeypatch.setenv("FLIGHTMODE_CONFIG", str(tmp_path / "missing.toml"))
    deployed = flightmode(capsys, "deploy")
    assert deployed.out.startswith("built-by-the-cluster runs on ams")
    assert "Before you fly" not in deployed.out
    assert flightmode(capsys, "rollback", "--json").json["release"] == "a"
    assert flightmode(capsys, "rollback", "0f", "--json").json["release"] == "0f"
    for words in (("--staging",), ("--", "true", "{host}")):
        refused = flightmode(capsys, "deploy", *words)
        assert refused.status == 64
        assert "needs SSH" in refused.err


@pytest.mark.parametrize("verb", ["deploy", "rollback", "releases", "status"])
def test_a_named_cluster_overrules_the_secret(
    verb: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(SECRET_VARIABLE, "damaged")
    assert flightmode(capsys, verb, "--json").error["code"] == "FM872"
    named = flightmode(capsys, verb, "--config", tmp_path / "other.toml")
    assert "other.toml" in named.err
    assert SECRET_VARIABLE not in named.err


@pytest.mark.parametrize(
    ("app", "words", "said"),
    [
        ("[app.image]", ("--image", "shop", "--commit", "HEAD"), "leave out --commit"),
        ("[app.image]", ("--image", "shop", "."), "leave out --commit, the project"),
        ("[app.image]", (), "has no `dockerfile`"),
        ('[app]\ncommand = "{cmd}"', (), "stands for the CMD of an image"),
        ("[app.image]", ("--image", "127.0.0.1:1/shop"), "flightmode upgrade"),
    ],
)
def test_a_deploy_that_has_no_image_to_run_is_refused(
    app: str, words: tuple[str, ...], said: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster_dir = replace(Site(monkeypatch).cluster_dir, config=parse_config(TEXT.partition("[entry]")[0] + app))
    monkeypatch.setattr(deploy, "load_cluster_dir", lambda _: cluster_dir)
    refused = flightmode(capsys, "deploy", *words)
    assert refused.status != 0
    assert said in refused.err


def test_a_new_cluster_takes_a_bad_release_back_also_if_its_application_comes_later(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    nodes = ("--database", "ams=192.0.2.1", "--database", "fra=192.0.2.2", "--witness", "wit=192.0.2.3")
    assert flightmode(capsys, "init", tmp_path, *nodes).status == 0
    assert parse_config((tmp_path / "flightmode.toml").read_text()).alerts.rollback == "always"
