"""A node gets only the secrets that it needs.  The witness gets none that opens the data."""

import os
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
import tomlkit

from flightmode.daemon.check_command_checks import check_secrets
from flightmode.errors import BundleMissing
from flightmode.model.cluster.member import NodeKind
from flightmode.model.web import staging_site
from flightmode.operations.alert_recipients import remove_person
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import SECRETS, write_private
from flightmode.provision.credentials.distribute_node_secrets import copy_secrets_to_node_dir
from flightmode.provision.credentials.secret_catalog import NOT_SECRET
from flightmode.provision.desired.desired_state import AGENT, ETC, STEWARD, DesiredHost
from flightmode.provision.desired.referenced_files_plan import add_file_copies
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import FileState, HostFacts
from flightmode.provision.facts_with_parts import render_facts_script
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import plan_host_steps
from flightmode.provision.step import HostPlan
from flightmode.provision.steps.plan_file_removals import list_removed_files, list_units_using_removed
from tests.toml_edits import add_settings
from tests.unit.commands import flightmode
from tests.unit.provision.plan_setup import RELEASE, done, planned, titles, want

OF_A_WITNESS = {"heartbeat"}
DISMISSED = b'"dismissed" "secret"\n'
HIRED = b'"hired" "secret"\n'


def in_directory(toml: Path, name: str) -> set[str]:
    return {path.name for path in (toml.parent / "nodes" / name / "secrets").iterdir()}


def on_host(toml: Path, name: str) -> set[str]:
    config = load_cluster_dir(toml).config
    paths = (Path(file.path) for file in build_desired_host(config, name, load_host_bundle(config, toml, name)).files)
    return {path.name for path in paths if path.parent.name == "secrets"}


def as_an_older_init(toml: Path) -> None:
    write_private(toml.parent / "secrets" / "backup-key", "key\n")
    shutil.copytree(toml.parent / "secrets", toml.parent / "nodes/wit/secrets", dirs_exist_ok=True)


def test_a_new_witness_gets_no_password(toml: Path) -> None:
    assert in_directory(toml, "wit") == on_host(toml, "wit") == OF_A_WITNESS
    assert in_directory(toml, "ams") == on_host(toml, "ams") == {*SECRETS, "order-key"}


def test_a_blank_copy_never_hides_its_original(toml: Path) -> None:
    config, originals = load_cluster_dir(toml).config, toml.parent / "secrets"
    for node, name, content in (("ams", "app", b""), ("fra", "rewind", bytes(33)), ("wit", "heartbeat", b"")):
        write_private(toml.parent / "nodes" / node / "secrets" / name, content)
        assert load_host_bundle(config, toml, node).files[f"secrets/{name}"] == (originals / name).read_bytes()
    write_private(originals / "heartbeat", "")
    with pytest.raises(BundleMissing, match="heartbeat is empty"):
        load_host_bundle(config, toml, "wit")


@pytest.mark.slow
def test_an_older_directory_sends_none_either(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    as_an_older_init(toml)
    assert on_host(toml, "wit") == OF_A_WITNESS
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    assert in_directory(toml, "wit") == OF_A_WITNESS


def test_an_editor_s_copy_of_a_secret_does_not_reach_a_witness(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for name in ("backup-key~", "app.old", "people-jo", "people-jo~", "people-gone"):
        write_private(toml.parent / "secrets" / name, "secret\n")
    set_key(toml, "people", jo={"name": "Jo"})
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    assert on_host(toml, "wit") == {*OF_A_WITNESS, "people-jo"}


def test_a_database_node_that_init_made_as_the_witness_gets_the_passwords(toml: Path) -> None:
    """Somebody may swap the two kinds in flightmode.toml before the first `provision`."""
    nodes = toml.parent / "nodes"
    shutil.rmtree(nodes / "fra" / "secrets")
    shutil.copytree(nodes / "wit" / "secrets", nodes / "fra" / "secrets")
    assert on_host(toml, "fra") == {*SECRETS, "order-key"}


def test_an_older_witness_loses_them_after_it_has_the_new_release() -> None:
    paths = [f"{ETC}/secrets/{name}" for name in ("replication", "rewind")]
    assert all(path in render_facts_script(want("wit")) for path in paths)
    secrets = dict.fromkeys(paths, FileState(0o600, "x:x", "1"))
    wit, ams = (
        replace(facts, held={**facts.held, **secrets}, release="older")
        for facts in (done(want("wit")), done(want("ams")))
    )
    steps = planned("wit", wit).steps
    (removal,) = (step for step in steps if step.title.startswith("remove "))
    assert removal.command.endswith(" ".join(paths))
    assert steps[steps.index(removal) - 1].title == f"install {RELEASE}"
    assert not any(each.startswith("remove ") for each in titles("ams", ams))


def test_only_database_nodes_get_a_token_and_only_on_request(toml: Path) -> None:
    short = toml.read_text()
    assert "api-token" not in on_host(toml, "ams")
    assert not (toml.parent / "secrets" / "api-token").exists()
    toml.write_text(f"{short}[api]\ntoken = true\n")
    assert ["api-token" in on_host(toml, name) for name in ("ams", "wit")] == [True, False]
    # The directory of an older release has a token, and its file has no such line.
    toml.write_text(short)
    as_an_older_init(toml)
    assert ["api-token" in on_host(toml, name) for name in ("ams", "wit")] == [False, False]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("node", "name"),
    [
        *(("wit", f"secrets/{each}") for each in ("api-token", "dns", "floating")),
        ("wit", "floating-hook"),
        ("ams", "secrets/api-token"),
    ],
)
def test_a_host_loses_what_an_older_release_gave_it(node: str, name: str) -> None:
    host, path = want(node), f"{ETC}/{name}"
    assert path in render_facts_script(host)
    facts = replace(done(host), held={**done(host).held, path: FileState(0o600, "x:x", "1")})
    assert planned(node, facts).steps[0].command == f"rm -f {path}"


def test_the_api_forgets_a_token_that_was_removed() -> None:
    host, path = want("ams"), f"{ETC}/secrets/api-token"
    facts = replace(done(host), held={**done(host).held, path: FileState(0o600, "x:x", "1")})
    assert f"restart {AGENT}" in titles("ams", facts)


def test_check_asks_a_witness_only_for_its_own_and_warns_of_others(toml: Path) -> None:
    own = toml.parent / "nodes" / "{node}" / "secrets"
    add_settings(toml, "secrets", f'directory = "{own}"')
    assert [each.level for each in check_secrets(load_cluster_dir(toml), "wit")] == ["ok"]
    as_an_older_init(toml)
    _, warning = check_secrets(load_cluster_dir(toml), "wit")
    assert warning.what.endswith("app, replication, rewind, monitor, order-key, backup-key")


def set_key(toml: Path, table: str, **values: object) -> None:
    document = tomlkit.parse(toml.read_text())
    document.setdefault(table, {}).update(values)
    toml.write_text(tomlkit.dumps(document))


def desire_host(toml: Path, name: str) -> DesiredHost:
    config = load_cluster_dir(toml).config
    return add_file_copies(build_desired_host(config, name, load_host_bundle(config, toml, name)), frozenset())


def test_the_user_s_other_secrets_do_not_reach_a_database_node(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for name in ("app.env", "backup-key~", "id_ed25519", staging_site.SECRET, "environment"):
        write_private(toml.parent / "secrets" / name, "A=secret\n")
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    assert in_directory(toml, "ams") == on_host(toml, "ams") == {*SECRETS, "order-key", "environment"}


@pytest.mark.parametrize("node", ["ams", "wit"])
def test_a_node_loses_the_user_s_secrets_that_an_older_release_gave_it(toml: Path, node: str) -> None:
    names = {"app.env", "id_ed25519", staging_site.SECRET}
    for name in names:
        for home in (toml.parent, toml.parent / "nodes" / node):
            write_private(home / "secrets" / name, "A=secret\n")
    set_key(toml, "provision", ssh_key="secrets/id_ed25519", apps={"web": {"host": "192.0.2.9"}})
    set_key(toml, "app", command="gunicorn shop.wsgi", secrets_file="secrets/app.env")
    assert names.isdisjoint(on_host(toml, node))
    assert {f"{ETC}/secrets/{name}" for name in names} <= set(desire_host(toml, node).unwanted)


def list_sent(toml: Path, name: str) -> list[bytes]:
    return [each.content for each in desire_host(toml, "ams").files if each.path.endswith(f"/{name}")]


def plan_node(toml: Path, node: str, facts: HostFacts | None = None) -> HostPlan:
    host = desire_host(toml, node)
    facts = facts or done(host)
    return plan_host_steps(load_cluster_dir(toml).config, host, facts, RELEASE, facts.clock_s)


def follow_advice(toml: Path, node: str, facts: HostFacts | None = None) -> None:
    """The node's plan must be refused, until the command in the refusal has run."""
    (problem,) = plan_node(toml, node, facts).unfit
    subprocess.run(["sh", "-c", problem.split("`")[1]], check=True)
    assert plan_node(toml, node, facts).unfit == ()


@pytest.mark.slow
@pytest.mark.parametrize("edited", ["secrets/users", "nodes/ams/secrets/users"])
@pytest.mark.parametrize("time_s", [1, 2**32])
def test_no_edit_of_a_named_file_or_of_its_copy_is_hidden(
    toml: Path, capsys: pytest.CaptureFixture[str], edited: str, time_s: int
) -> None:
    """Older releases sent only the copy, so people edited either.  `cp -r` changes their times."""
    write_private(toml.parent / "secrets/users", DISMISSED)
    set_key(toml, "proxy", users_file="secrets/users")
    set_key(toml, "app", command="gunicorn shop.wsgi")
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    assert ["users" in in_directory(toml, name) for name in ("ams", "wit")] == [True, False]
    assert list_sent(toml, "users") == [DISMISSED]
    write_private(toml.parent / edited, HIRED)
    os.utime(toml.parent / edited, (0, time_s))
    assert "ams has a different copy" in flightmode(capsys, "init", toml.parent, "--renew").err
    assert "ams has a different copy" in flightmode(capsys, "certs", "renew", "--config", toml).err
    assert (toml.parent / edited).read_bytes() == HIRED
    follow_advice(toml, "ams")
    write_private(toml.parent / "secrets/users", HIRED)
    assert list_sent(toml, "users") == [HIRED]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", ["users", "environment"])
def test_deleting_a_file_brings_no_older_content_back(toml: Path, name: str) -> None:
    write_private(toml.parent / "secrets/users", HIRED)
    write_private(toml.parent / "secrets" / name, HIRED)
    set_key(toml, "proxy", users_file="secrets/users")
    set_key(toml, "app", command="gunicorn shop.wsgi")
    facts = done(desire_host(toml, "ams"))
    write_private(toml.parent / "nodes/ams/secrets" / name, DISMISSED)
    (toml.parent / "secrets" / name).unlink()
    follow_advice(toml, "ams", facts)
    assert list_sent(toml, name) == []


@pytest.mark.slow
def test_a_node_says_that_it_keeps_a_deleted_environment(toml: Path) -> None:
    write_private(toml.parent / "secrets/environment", "KEY = 'old'\n")
    facts = done(desire_host(toml, "ams"))
    (toml.parent / "secrets/environment").unlink()
    assert f"{ETC}/secrets/environment" in render_facts_script(desire_host(toml, "ams"))
    (caution,) = plan_node(toml, "ams", facts).cautions
    assert caution.startswith(f"keeps {ETC}/secrets/environment")
    (toml.parent / "secrets/environment").touch()
    assert list_sent(toml, "environment") == [b""]


@pytest.mark.slow
def test_a_copy_does_not_hide_an_edit_of_the_server_s_environment(toml: Path) -> None:
    write_private(toml.parent / "secrets/environment", "KEY = 'old'\n")
    copy_secrets_to_node_dir(toml.parent, "ams", NodeKind.DATABASE)
    facts = done(desire_host(toml, "ams"))
    assert plan_node(toml, "ams", facts).cautions == ()
    write_private(toml.parent / "secrets/environment", "KEY = 'new'\n")
    copy_secrets_to_node_dir(toml.parent, "ams", NodeKind.DATABASE)
    follow_advice(toml, "ams")
    (caution,) = plan_node(toml, "ams", facts).cautions
    assert caution.endswith("only after `flightmode restart ams`")
    assert list_sent(toml, "environment") == [b"KEY = 'new'\n"]
    assert "environment" not in on_host(toml, "wit")


@pytest.mark.slow
@pytest.mark.parametrize("node", ["ams", "wit"])
def test_a_node_stops_using_a_deleted_heartbeat_url(toml: Path, node: str) -> None:
    for home in (toml.parent, toml.parent / "nodes" / node):
        write_private(home / "secrets/heartbeat-url", "https://beat.example/1\n")
    facts = done(desire_host(toml, node))
    assert list_removed_files(desire_host(toml, node), facts) == []
    (toml.parent / "secrets/heartbeat-url").unlink()
    follow_advice(toml, node)
    (caution,) = plan_node(toml, node, facts).cautions
    assert caution.startswith("stops the outside heartbeat")
    assert list_removed_files(desire_host(toml, node), facts) == [f"{ETC}/secrets/heartbeat-url"]
    assert list_units_using_removed(desire_host(toml, node), facts) == {STEWARD}


def test_the_nodes_lose_the_addresses_of_a_removed_person(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_private(toml.parent / "secrets/people-jo", "secret\n")
    toml.write_text(f'{toml.read_text()}\n[people.jo]\nname = "Jo"\n')
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    facts = done(desire_host(toml, "wit"))
    remove_person(load_cluster_dir(toml), "jo")
    assert list_removed_files(desire_host(toml, "wit"), facts) == [f"{ETC}/secrets/people-jo"]
    assert not [*toml.parent.rglob("people-jo")]


@pytest.mark.slow
def test_the_proxy_s_users_do_not_reach_the_witness_once_their_file_is_deleted(toml: Path) -> None:
    write_private(toml.parent / "secrets/users", HIRED)
    set_key(toml, "proxy", users_file="secrets/users")
    as_an_older_init(toml)
    assert on_host(toml, "wit") == OF_A_WITNESS
    (toml.parent / "secrets/users").unlink()
    assert on_host(toml, "wit") == OF_A_WITNESS


@pytest.mark.slow
def test_a_different_copy_of_an_ssh_key_leaves_the_node_and_is_not_lost(toml: Path) -> None:
    write_private(toml.parent / "secrets/id_ed25519", "one\n")
    write_private(toml.parent / "nodes/ams/secrets/id_ed25519", "another\n")
    set_key(toml, "provision", ssh_key="secrets/id_ed25519")
    assert on_host(toml, "ams") == in_directory(toml, "ams") == {*SECRETS, "order-key"}
    assert [each.read_text() for each in sorted(toml.parent.glob("secrets/id_ed25519*"))] == ["one\n", "another\n"]


@pytest.mark.slow
def test_an_ssh_key_does_not_return_to_a_node_after_it_has_moved(toml: Path) -> None:
    for home in (toml.parent, toml.parent / "nodes/ams"):
        write_private(home / "secrets/id_ed25519", "key\n")
    for path in ("secrets/id_ed25519", "../id_ed25519"):
        set_key(toml, "provision", ssh_key=path)
        assert "id_ed25519" not in on_host(toml, "ams")


def test_the_last_copy_of_the_staging_secrets_stays_in_the_directory_only(toml: Path) -> None:
    write_private(toml.parent / "nodes/ams/secrets/staging.env", "A=secret\n")
    config = load_cluster_dir(toml).config
    staging = config.app.staging.model_copy(update={"secrets_file": Path("secrets/staging.env")})
    config = config.model_copy(update={"app": config.app.model_copy(update={"staging": staging})})
    assert "staging.env" in load_host_bundle(config, toml, "ams").withheld
    assert "staging.env" in in_directory(toml, "ams")


@pytest.mark.slow
@pytest.mark.parametrize("path", ["secrets/backup-ssh-key", "../id_ed25519"])
def test_a_node_keeps_its_own_key_with_the_name_of_the_operator_s(toml: Path, path: str) -> None:
    write_private(toml.parent / "nodes/ams/secrets" / Path(path).name, "key\n")
    set_key(toml, "provision", ssh_key=path)
    assert Path(path).name in on_host(toml, "ams")


def test_a_node_s_directory_gets_the_lists_that_lie_among_the_secrets(toml: Path) -> None:
    """An installation by hand would admit revoked certificates without them."""
    for name in NOT_SECRET:
        write_private(toml.parent / "secrets" / name, "")
    copy_secrets_to_node_dir(toml.parent, "ams", NodeKind.DATABASE)
    assert set(NOT_SECRET) <= in_directory(toml, "ams")


def test_a_linked_directory_does_not_lose_the_original(toml: Path) -> None:
    write_private(toml.parent / "secrets/id_ed25519", "key\n")
    shutil.rmtree(toml.parent / "nodes/ams/secrets")
    (toml.parent / "nodes/ams/secrets").symlink_to("../../secrets")
    set_key(toml, "provision", ssh_key="secrets/id_ed25519")
    assert "id_ed25519" not in on_host(toml, "ams")
    assert (toml.parent / "secrets/id_ed25519").exists()
