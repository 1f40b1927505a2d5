"""A cluster that has not finished its upgrade to 0.3.0 is refused, with the commands that finish it."""

import grp
import json
import os
import shlex
import socket
import subprocess
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import tomlkit

from flightmode.errors import HostUnreachable
from flightmode.model.hosts.host_process_releases import CURRENT, RELEASES, HostProcess
from flightmode.model.node_users import NODE_GROUP
from flightmode.operations.checks import supported_release
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.provision.checks.oldest_supported_release import (
    UPGRADE_STATE_PROBE,
    RequiredUpgrade,
    UpgradeState,
    describe_required_upgrade,
    find_required_upgrade,
    parse_upgrade_state,
)
from flightmode.provision.desired.desired_state import ETC
from flightmode.provision.facts.probe_process_releases import HostProcesses
from flightmode.remote.port import RemoteCommandResult
from flightmode.remote.ssh import SshHost
from tests.unit.commands import flightmode

OLD = "0.3.0.dev202701041445+g29227828-ab"
OLDEST = "0.3.0.dev202701051755+gefdf1e11-ab"
CE759504 = "0.4.0.dev202701081306+gce759504-ab"
NEW = "0.4.0.dev202701091200+g12345678-ab"


def node(release: str, *processes: HostProcess) -> UpgradeState:
    return UpgradeState(True, HostProcesses(release, processes))


def app(release: str, *processes: HostProcess) -> UpgradeState:
    return UpgradeState(False, HostProcesses(release, processes), has_open_secrets=True)


@pytest.mark.parametrize("release", [OLDEST, "0.3.0-ab", CE759504, NEW, "0.4.0.dev0+unknown-ab", "0.10.0-ab", ""])
def test_supported_releases_pass_also_halfway_to_the_new_one(release: str) -> None:
    assert find_required_upgrade({"ams": node(release), "web": app(release)}) is None
    assert find_required_upgrade({"ams": node(release), "fra": node(NEW), "web": app(release)}) is None


@pytest.mark.parametrize("release", [OLD, "0.3.0.dev0+unknown-ab", "0.2.0-ab", "0.1.0-ab", "mine"])
def test_one_older_machine_is_refused(release: str) -> None:
    required = find_required_upgrade({"ams": node(OLDEST), "web": app(release)})
    assert required == RequiredUpgrade((f"web has the release {release}",), "efdf1e11", ())


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        (replace(node(OLDEST), accepts_unsigned_orders=True), "still obeys unsigned orders"),
        (replace(node(OLDEST), admits_apps_to_etcd=True), "still lets application machines write to etcd"),
        (replace(node(OLDEST), has_open_secrets=True), "still lets PostgreSQL read its secrets"),
        (node(OLDEST, HostProcess("unit", "agent", OLD)), f"still runs the agent of {OLD}"),
    ],
)
def test_an_unfinished_upgrade_is_refused_and_never_downgraded(state: UpgradeState, reason: str) -> None:
    assert find_required_upgrade({"ams": state}) == RequiredUpgrade((f"ams {reason}",), "efdf1e11", ())
    assert find_required_upgrade({"ams": state, "fra": node(CE759504)}) == RequiredUpgrade(
        (f"ams {reason}",), "ce759504", ()
    )


def test_an_old_proxy_that_only_has_its_last_clients_needs_their_restart() -> None:
    required = find_required_upgrade({"web": app(OLDEST, HostProcess("unit", "proxy", OLD, replaced=True))})
    assert required is not None
    assert "on web, restart those clients" in describe_required_upgrade(required, None, "f.toml", has_new_ca=False)


def test_a_machine_that_has_outlived_a_restore_may_catch_up() -> None:
    assert find_required_upgrade({"ams": node(NEW), "fra": node(NEW), "web": app("0.1.0-ab")}) is None


@pytest.mark.parametrize("release", [OLDEST, "0.4.0.dev202701061200+g12345678-ab", CE759504])
def test_nodes_up_to_ce759504_do_not_excuse_an_old_machine(release: str) -> None:
    assert find_required_upgrade({"ams": node(release), "web": app("0.1.0-ab")}) is not None


def test_a_regained_directory_is_installed_first() -> None:
    required = RequiredUpgrade(("ams is old",), "efdf1e11", ())
    text = describe_required_upgrade(required, None, "/a b/f.toml", has_new_ca=True)
    older = "uv tool run --python '>=3.11' --from \"git+file://$PWD@efdf1e11\" flightmode"
    assert text.split("\n  ")[-3:] == [
        f"1. {older} certs renew --config '/a b/f.toml'",
        f"2. {older} upgrade --config '/a b/f.toml'",
        "3. flightmode upgrade --config '/a b/f.toml'",
    ]


def test_the_repository_is_the_one_of_the_installation(tmp_path: Path) -> None:
    clone = json.dumps({"url": tmp_path.as_uri(), "dir_info": {}})
    assert supported_release.find_repository(clone) is None
    (tmp_path / ".git").mkdir()
    assert supported_release.find_repository(clone) == tmp_path.as_uri()
    assert supported_release.find_repository('{"url": "ssh://h/f.git", "vcs_info": {}}') == "ssh://h/f.git"
    assert supported_release.find_repository('{"url": "https://h/f.whl", "archive_info": {}}') is None
    assert supported_release.find_repository(None) is None


@pytest.mark.slow
def test_the_probe_finds_each_leftover(tmp_path: Path) -> None:
    def probe(group: str) -> UpgradeState:
        script = UPGRADE_STATE_PROBE.replace(CURRENT, f"{tmp_path}/current").replace(ETC, str(tmp_path))
        answer = subprocess.run(["sh", "-c", script.replace(NODE_GROUP, group)], capture_output=True, text=True)
        state = parse_upgrade_state(answer.stdout, is_database_node=True)
        return replace(state, running=HostProcesses(state.running.installed))

    assert probe(NODE_GROUP) == node("")
    (tmp_path / "current").symlink_to(f"{RELEASES}/{OLDEST}")
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/order-key").write_text("key\n")
    assert probe(grp.getgrgid(os.getegid()).gr_name) == node(OLDEST)
    (tmp_path / "secrets/order-key").write_text("key\naccept-unsigned\n")
    (tmp_path / "secrets/apps-in-etcd").write_text("yes\n")
    assert probe(NODE_GROUP) == UpgradeState(True, HostProcesses(OLDEST), True, True, True)


@pytest.fixture
def toml(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    """A cluster whose machines refuse the connection."""
    machines = ["--database", "ams=127.0.0.1", "--database", "fra=127.0.0.2", "--witness", "wit=127.0.0.3"]
    assert flightmode(capsys, "init", tmp_path / "cluster", "--name", "shop", *machines).status == 0
    path = tmp_path / "cluster/flightmode.toml"
    document = tomlkit.parse(path.read_text())
    with socket.create_server(("127.0.0.1", 0)) as server:
        document.setdefault("provision", tomlkit.table())["ssh_port"] = server.getsockname()[1]
    path.write_text(tomlkit.dumps(document))
    return path


@pytest.mark.slow
async def test_an_unreachable_machine_is_an_obstacle_only_if_it_is_to_get_the_release(toml: Path) -> None:
    cluster_dir = load_cluster_dir(toml)
    await supported_release.require_supported_release(cluster_dir)
    with pytest.raises(HostUnreachable, match="fra"):
        await supported_release.require_supported_release(cluster_dir, needed=["fra"])


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "answer",
    [
        RemoteCommandResult(137, "", "killed by a signal"),
        RemoteCommandResult(0, f"installed {RELEASES}/{OLDEST}\nunknown flightmode-proxy.service\n", ""),
    ],
)
@pytest.mark.parametrize("command", ["upgrade --plan", "provision --only fra --plan"])
def test_a_failed_probe_stops_the_installation_of_the_release(
    toml: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    answer: RemoteCommandResult,
    command: str,
) -> None:
    host = AsyncMock(run=AsyncMock(return_value=answer))
    monkeypatch.setattr(SshHost, "connect", AsyncMock(return_value=host))
    ran = flightmode(capsys, *command.split(), "--config", toml)
    assert ran.status == HostUnreachable.exit_status
    assert "their release is unknown" in " ".join(ran.err.split())


def test_the_commands_refuse_before_they_touch_the_directory(
    toml: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read_state(_: object, name: str) -> UpgradeState | None:
        return node(OLD) if name == "fra" else None

    def read_files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in toml.parent.rglob("*") if path.is_file()}

    monkeypatch.setattr(supported_release, "_read_upgrade_state", read_state)
    (toml.parent / "secrets/order-key").unlink()
    before = read_files()
    unguarded = ("upgrade --plan", "provision", "provision --only ams --plan", "certs renew", "passwords renew")
    guarded = ("upgrade", "config apply", "node replace ams", "passwords change", "secrets renew", "move --to f.toml")
    for command in (*unguarded, *(f"{command} --during-flight" for command in guarded)):
        ran = flightmode(capsys, *command.split(), "--config", toml)
        assert (ran.status, "FM808" in ran.err) == (78, True), command
        first_step = next(line for line in ran.err.splitlines() if "1. uv " in line)
        assert shlex.split(first_step)[-4:] == ["flightmode", "upgrade", "--config", str(toml)]
    assert read_files() == before
    assert "FM808" not in flightmode(capsys, "provision", "--from-backup", "--plan", "--config", toml).err
