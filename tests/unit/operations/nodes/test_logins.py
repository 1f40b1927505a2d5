"""Tests each machine's own SSH login.  The real `ssh -G` reads a file of the test."""

import os
import pwd
import shutil
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import login_of
from flightmode.config.text.machine_logins import render_config_files, update_machines
from flightmode.errors import ConfigInvalid, HostUnreachable
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.machine_login import LOGINS_FILE, MachineLogin, parse_destination
from flightmode.operations import init
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local import new_machines
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir, read_config_text
from flightmode.operations.local.logins import read_installed_logins
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.nodes.move_cluster import move_cluster
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.operations.nodes.replacement_plan import plan_replacement
from flightmode.provision.desired.desired_state import ETC, list_unwanted_files
from flightmode.remote.ssh_config import is_alias_of
from tests.toml_edits import with_settings
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import World

ME = pwd.getpwuid(os.getuid()).pw_name
BOX = "Host box\n HostName 10.0.0.4\n User debian\n Port 2200\n"


@pytest.fixture
def ssh_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "ssh config"
    path.write_text(BOX)
    monkeypatch.setenv("TEST_SSH_CONFIG", str(path))
    monkeypatch.setattr(new_machines, "which", shutil.which)
    return path


def edit(toml: Path, **changes: dict[str, Any]) -> ClusterDir:
    toml.write_text(update_machines(toml.read_text(), changes))
    return load_cluster_dir(toml)


def record_logins(world: Any) -> set[tuple[str, str, int, str | None]]:
    seen, connect = set(), world.connect_to_hosts

    def record(cluster_dir: ClusterDir, hosts: Any) -> Any:
        for each in hosts:
            login = ssh_login_of(cluster_dir, each.name)
            seen.add((each.name, login.user, login.port, login.alias))
        return connect(cluster_dir, hosts)

    world.connect_to_hosts = record
    return seen


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("ubuntu@10.0.0.1:2222", ("10.0.0.1", "ubuntu", 2222)),
        ("\u00a0ssh://ubuntu@10.0.0.1:22/\r\n", ("10.0.0.1", "ubuntu", 22)),
        ("jo@corp.example@My_box", ("My_box", "jo@corp.example")),
        ("u@[2001:db8::1]:22", ("2001:db8::1", "u", 22)),
        ("2001:db8::1:22", ("2001:db8::1:22",)),
        ("[::1]", ("::1",)),
        *((x, ()) for x in ("", "@a", "u@", "a:", "a:0", "a:65536", "a:ssh", "1.2.3.4:2:2", "-v", "-u@a", "[::1")),
        *((x, ()) for x in ("u:secret@a", "a -p 22", "10.0.0.1/24", "a:\uff12", "a\nb")),
    ],
)
def test_a_destination_has_one_meaning_or_none(text: str, parts: tuple[object, ...]) -> None:
    assert tuple((parse_destination(text) or {}).values()) == parts


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("block", "provision", "options", "own"),
    [
        ("", {"ssh_user": "other", "ssh_port": 23}, {}, {}),
        (f"Host 10.0.0.9\nUser {ME}", {"ssh_user": "other"}, {}, {"ssh_user": ME}),
        ("Host *\nUser jo\nPort 24", {}, {}, {"ssh_user": "jo", "ssh_port": 24}),
        ("Host *\nUser jo\nPort 24", {"ssh_user": "other", "ssh_port": 23}, {}, {}),
        ("Host 10.0.0.9\nUser jo\nPort 24", {}, {"ssh_user": "root"}, {"ssh_port": 24}),
    ],
)
def test_an_address_takes_its_block(ssh_config: Path, block: str, provision: Any, options: Any, own: Any) -> None:
    ssh_config.write_text(block)
    assert new_machines.resolve_machine("10.0.0.9", "flightmode init --help", provision, options) == {
        "host": "10.0.0.9",
        **own,
    }


@pytest.mark.slow
def test_an_alias_counts_only_while_it_leads_to_the_machine(
    ssh_config: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    flightmode(capsys, "init", str(tmp_path / "c"), "--database", "ams=box", "--database", "fra=ubuntu@10.0.0.2:2222")
    toml = tmp_path / "c" / "flightmode.toml"
    for text, goal in ((BOX, "box"), ("", "10.0.0.4"), (BOX.replace(".4", ".5"), "10.0.0.4")):
        ssh_config.write_text(text)
        is_alias_of.cache_clear()
        for place in (load_cluster_dir(toml), QuickConfig(toml)):
            hints = [place.ssh_arguments(each.host) for each in place.contacts.values()]
            assert hints == [f"-p 2200 debian@{goal}", "-p 2222 ubuntu@10.0.0.2", "root@10.0.0.3"]


@pytest.mark.slow
def test_a_command_asks_once_where_an_alias_leads(ssh_config: Path, toml: Path, tmp_path: Path) -> None:
    cluster_dir = edit(toml, ams={"host": "10.0.0.4", "ssh_alias": "box"})
    ssh_config.write_text(f'{BOX}Match exec "echo >> {tmp_path}/looks"\n')
    assert [ssh_login_of(cluster_dir, "ams").alias for _ in range(3)] == ["box"] * 3
    assert (tmp_path / "looks").read_text() == "\n"


@pytest.mark.slow
@pytest.mark.usefixtures("ssh_config")
@pytest.mark.parametrize(("node", "adopt"), [("box", "10.0.0.4"), ("10.0.0.4", "box")])
def test_adopt_logs_in_like_its_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], node: str, adopt: str
) -> None:
    monkeypatch.setattr(init, "inspect_remote_postgres", inspect := AsyncMock(side_effect=HostUnreachable("off")))
    flightmode(
        capsys, "init", str(tmp_path), f"--database=ams={node}", "--database=fra=10.0.0.2", f"--adopt={adopt}:/data"
    )
    host, path, login, _ = inspect.call_args.args
    assert (host, path, login.user, login.port, login.alias) == ("10.0.0.4", "/data", "debian", 2200, "box")


@pytest.mark.slow
@pytest.mark.usefixtures("ssh_config")
@pytest.mark.parametrize(("by", "new"), [("10.0.0.4", ("root", 22, None)), ("box", ("debian", 2200, "box"))])
async def test_a_replacement_reaches_each_machine_by_its_own_login(toml: Path, by: str, new: Any) -> None:
    before = edit(toml, ams={"ssh_user": "ubuntu", "ssh_port": 2222, "ssh_alias": "box"})
    seen = record_logins(world := World())
    exchange = plan_replacement(before, "ams", f"par={by}", NodeKind.DATABASE)
    await NodeReplacer(toml, wait_s=0.5, report=ignore_progress, access=world).replace_node(exchange)
    assert {each for each in seen if each[0] in ("ams", "par")} == {("ams", "ubuntu", 2222, None), ("par", *new)}


@pytest.mark.slow
@pytest.mark.usefixtures("ssh_config")
@pytest.mark.parametrize(("host", "new"), [("10.0.0.4", ("admin", 22, None)), ("box", ("debian", 2200, "box"))])
async def test_a_move_reaches_each_machine_by_its_own_login(toml: Path, host: str, new: Any) -> None:
    text = with_settings(read_config_text(toml).replace("nodes.ams", "nodes.par"), "provision", 'ssh_user = "admin"')
    text = update_machines(text, {"par": {"host": host}, "fra": {"ssh_user": "root"}, "wit": {"ssh_user": "root"}})
    seen = record_logins(world := World())
    await move_cluster(
        load_cluster_dir(toml), text, "it", world, wait_s=0.5, report=ignore_progress, drop_commits=False
    )
    assert seen == {("par", *new), *((name, "root", 22, None) for name in ("ams", "fra", "wit"))}
    assert login_of(load_cluster_dir(toml).config, "par") == MachineLogin(*new)


def test_a_new_login_changes_no_file_that_a_service_reads(toml: Path) -> None:
    before = load_desired_host(load_cluster_dir(toml), "ams")
    after = load_desired_host(edit(toml, ams={"host": "ubuntu@10.0.0.1:2222"}, wit={"ssh_alias": "box"}), "ams")
    path = f"{ETC}/{LOGINS_FILE}"
    assert [(each.path, each.restarts) for each in after.files if each not in before.files] == [(path, ())]
    assert path in set(list_unwanted_files(before)) - set(list_unwanted_files(after))


@pytest.mark.slow_but_first
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "web",
    [
        '[provision.apps.web]\nhost = "jo@10.0.0.9:23"',
        "[provision.apps.web]\n  'ssh_user'='jo' # mine\nhost = '10.0.0.9'\nssh_port = 23",
        '[provision.apps]\nweb = {ssh_user = "jo", host = "10.0.0.9", ssh_port = 23}',
        '[provision.apps]\nweb = { host = "10.0.0.9", ssh_user = "jo", ssh_port = 23 }',
        '[provision.apps]\nweb.host = "10.0.0.9"\nweb.ssh_user = "jo"\nweb.ssh_port = 23',
    ],
)
def test_a_host_knows_the_logins_without_their_keys(toml: Path, web: str, newline: str) -> None:
    text = f"{toml.read_text()}\n{web}".replace("\n", newline)
    for name, content in render_config_files(text).items():
        toml.with_name(name).write_bytes(content)
    there = load_cluster_dir(toml)
    assert there.config.provision.apps["web"].model_fields_set == {"host"}
    assert there.ssh_arguments("10.0.0.9") == "-p 23 jo@10.0.0.9"
    assert parse_config(update_machines(toml.read_text(), read_installed_logins(toml.parent))) == parse_config(text)


@pytest.mark.parametrize(
    "keys", [{"ssh_port": 5432}, {"host": "a@10.0.0.1", "ssh_user": "b"}, {"ssh_alias": "-v"}, {"host": "10.0.0.1:22"}]
)
def test_a_doubtful_login_is_refused(toml: Path, keys: dict[str, Any]) -> None:
    with pytest.raises(ConfigInvalid, match=r"nodes\.ams"):
        edit(toml, ams=keys)
