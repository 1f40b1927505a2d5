"""The commands that need no running cluster: init, check, fence, agent."""

import os
import re
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flightmode.api.routes.build_status_response import encode_status
from flightmode.cli.commands.failover import build_candidates_table
from flightmode.cli.commands.pause import parse_duration
from flightmode.cli.output import format_size, render_status
from flightmode.config import Config, parse_config
from flightmode.daemon.fence_launcher import fence_argv
from flightmode.errors import NodeUnnamed, RequestWrong
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.pki import CertificateAuthority, check_certificate
from tests.toml_edits import add_settings
from tests.unit.commands import flightmode, local
from tests.unit.statuses import status_of
from tests.unit.views import view

Capsys = pytest.CaptureFixture[str]


# ------------------------------------------------------------------------- init


@pytest.mark.slow
def test_init_writes_a_short_file_whose_pointers_need_no_checkout(made: Path, capsys: Capsys) -> None:
    text = (made / "flightmode.toml").read_text()
    assert list(parse_config(text).nodes) == ["ams", "fra", "wit"]
    assert len(text.splitlines()) <= 45
    index, backup = (flightmode(capsys, "explain", each).out for each in re.findall(r"explain (\w+)", text))
    for table in Config.model_fields:
        assert f"`{table}`" in index
        assert f"## `[{table}" in flightmode(capsys, "explain", table).out
    example = backup.split("```")[1]
    assert parse_config(text + example).backup.bucket == "my-backups"


def test_the_next_steps_of_init_name_backups_and_alerts_before_provision(tmp_path: Path, capsys: Capsys) -> None:
    backups, alerts, install, _ = flightmode(capsys, "init", tmp_path / "c", "--json").json["next"]
    assert ("[backup]" in backups, "people add owner" in alerts, "flightmode provision" in install) == (True,) * 3


def test_init_tunes_postgres_and_leaves_the_parameters_to_the_user(made: Path) -> None:
    text = (made / "flightmode.toml").read_text() + '\n[postgres.parameters]\nwork_mem = "8MB"\n'
    assert parse_config(text).postgres.tune


def test_init_gives_each_node_what_it_needs_and_no_more(made: Path) -> None:
    for name in ("ams", "fra", "wit"):
        home = made / "nodes" / name
        assert check_certificate(home / "tls", "node").name == name
        assert not list(home.rglob("ca.key"))
        assert (home / "flightmode.toml").read_text() == (made / "flightmode.toml").read_text()
    assert check_certificate(made / "operator", "client").name == "operator"


def test_every_secret_that_init_makes_is_private(made: Path) -> None:
    keys = [*made.rglob("*.key"), *made.rglob("secrets/*")]
    assert len(keys) == 6 + 3 * 6 + 1, "the witness has only one of the six secrets"
    assert {stat.S_IMODE(path.stat().st_mode) for path in keys} == {0o600}
    assert stat.S_IMODE(made.stat().st_mode) == 0o700


def test_all_nodes_have_the_same_passwords(made: Path) -> None:
    for name in ("rewind", "heartbeat"):
        assert len({path.read_text() for path in made.rglob(f"secrets/{name}")}) == 1


def test_init_shows_no_secret(tmp_path: Path, capsys: Capsys) -> None:
    ran = flightmode(capsys, "init", tmp_path / "c")
    for path in (tmp_path / "c" / "secrets").iterdir():
        assert path.read_text().strip() not in ran.out + ran.err


def test_init_never_overwrites(made: Path, capsys: Capsys) -> None:
    before = {path: path.read_bytes() for path in made.rglob("*") if path.is_file()}
    ran = flightmode(capsys, "init", made, "--json")
    assert (ran.status, ran.error["code"]) == (73, "FM403")
    assert {path: path.read_bytes() for path in made.rglob("*") if path.is_file()} == before


def test_init_takes_names_and_hosts(tmp_path: Path, capsys: Capsys) -> None:
    words = ["--name", "shop", "--database", "a=::a", "--database", "b=::b", "--witness", "w=::c"]
    ran = flightmode(capsys, "init", tmp_path / "c", *words, "--json")
    assert ran.json["nodes"] == ["a", "b", "w"]
    config = load_cluster_dir(tmp_path / "c" / "flightmode.toml").config
    assert (config.cluster.name, config.nodes["w"].host) == ("shop", "::c")


def test_init_with_three_databases_makes_no_witness(tmp_path: Path, capsys: Capsys) -> None:
    words = [word for name in "abc" for word in ("--database", f"{name}=fd00::{name}")]
    assert flightmode(capsys, "init", tmp_path / "c", *words, "--json").json["nodes"] == [*"abc"]


@pytest.mark.parametrize("wrong", ["ams", "=10.0.0.1", "ams=", "Ams=10.0.0.1", "a=b c", "a=h.net"])
def test_init_refuses_wrong_nodes_and_leaves_nothing(tmp_path: Path, capsys: Capsys, wrong: str) -> None:
    words = ["--database", wrong, "--database", "fra=10.0.0.2"]
    ran = flightmode(capsys, "init", tmp_path / "c", *words)
    assert ran.status in (64, 78)
    assert not (tmp_path / "c").exists()


def test_init_renews_certificates_and_keeps_passwords(made: Path, capsys: Capsys) -> None:
    home = made / "nodes" / "ams"
    before = [(home / p).read_text() for p in ("tls/node.crt", "tls/ca.crt", "secrets/app")]
    assert flightmode(capsys, "init", made, "--renew").status == 0
    after = [(home / p).read_text() for p in ("tls/node.crt", "tls/ca.crt", "secrets/app")]
    assert (before[0] != after[0], before[1:]) == (True, after[1:])


@pytest.mark.slow
def test_init_does_not_renew_without_the_authority(made: Path, capsys: Capsys) -> None:
    (made / "ca" / "ca.key").unlink()
    ran = flightmode(capsys, "init", made, "--renew", "--json")
    assert (ran.status, ran.error["code"]) == (66, "FM411")


# ------------------------------------------------------------------------- check


def test_check_of_a_right_file_is_content(made: Path, capsys: Capsys) -> None:
    ran = flightmode(capsys, "check", "--config", made / "flightmode.toml", "--file-only")
    assert (ran.status, "is valid: 3 nodes" in ran.out) == (0, True)


def test_check_finds_an_amount_that_postgres_can_t_read(made: Path, capsys: Capsys) -> None:
    path = made / "flightmode.toml"
    path.write_text(path.read_text() + '\n[postgres.parameters]\nwork_mem = "16 megs"\n')
    ran = flightmode(capsys, "check", "--config", path, "--file-only")
    assert (ran.status, "postgres.parameters.work_mem: '16 megs'" in ran.out) == (78, True)


def test_check_lists_every_mistake_of_the_file(made: Path, capsys: Capsys) -> None:
    path = made / "flightmode.toml"
    path.write_text(path.read_text() + "\n[zap]\n[timng]\n")
    ran = flightmode(capsys, "check", "--config", path)
    assert ran.status == 78
    assert "error FM402:" in ran.err
    assert "timng" in ran.err
    assert "did you mean timing?" in ran.err
    assert "zap" in ran.err
    assert f"hint: sensible-editor {made / 'flightmode.toml'}" in ran.err


def test_a_missing_file_is_an_error_in_json(tmp_path: Path, capsys: Capsys) -> None:
    ran = flightmode(capsys, "check", "--config", tmp_path / "none.toml", "--json")
    assert ran.status == 66
    assert ran.error == {
        "code": "FM401",
        "message": f"there is no {tmp_path / 'none.toml'}",
        "retry": False,
        "hint": "flightmode init --help",
    }


def test_a_directory_or_a_binary_is_no_file(tmp_path: Path, capsys: Capsys) -> None:
    (tmp_path / "x").write_bytes(b"\x7fELF\0\0")
    for path in (tmp_path, tmp_path / "x"):
        assert flightmode(capsys, "check", "--config", path, "--json").error["code"] == "FM401"


def findings(capsys: Capsys, path: Path) -> dict[str, list[str]]:
    ran = flightmode(capsys, "check", "--config", path, "--node", "ams", "--json")
    levels: dict[str, list[str]] = {"ok": [], "warning": [], "error": []}
    for each in ran.json["findings"]:
        levels[each["level"]].append(each["what"])
    assert ran.status == (78 if levels["error"] else 0)
    return levels


@pytest.mark.slow
def test_check_looks_at_the_machine(made: Path, capsys: Capsys) -> None:
    levels = findings(capsys, local(made))
    assert "the certificate of ams is valid for 3653 days" in levels["ok"]
    assert "all 5 secrets exist and are private" in levels["ok"]
    assert "this machine has the address 127.0.0.1" in levels["ok"]


@pytest.mark.slow
def test_check_finds_a_key_that_others_can_read(made: Path, capsys: Capsys) -> None:
    (made / "nodes/ams/tls/node.key").chmod(0o644)
    (made / "nodes/ams/secrets/app").chmod(0o640)
    errors = findings(capsys, local(made))["error"]
    assert [each.split(" can be read")[0].rsplit("/", 1)[1] for each in errors[:2]] == [
        "node.key",
        "app",
    ]


@pytest.mark.slow
def test_check_finds_the_certificate_of_another_node(made: Path, capsys: Capsys) -> None:
    authority = CertificateAuthority.load(made / "ca")
    authority.issue_node("fra", ["10.0.0.2"]).save(made / "nodes/ams/tls", "node")
    (found,) = [e for e in findings(capsys, local(made))["error"] if "certificate" in e]
    assert "belongs to fra, but this node is ams" in found


@pytest.mark.slow
def test_check_warns_of_a_certificate_that_ends_soon(made: Path, capsys: Capsys) -> None:
    authority = CertificateAuthority.load(made / "ca")
    authority.issue_node("ams", ["127.0.0.1"], days=10).save(made / "nodes/ams/tls", "node")
    assert "the certificate of ams expires in 10 days" in findings(capsys, local(made))["warning"]


@pytest.mark.slow
def test_check_finds_missing_programs_and_users(made: Path, capsys: Capsys) -> None:
    path = local(made)
    add_settings(path, "postgres", 'bin_dir = "nowhere"\nuser = "nobody_of_that_name"')
    errors = findings(capsys, path)["error"]
    assert any("nowhere: missing postgres, initdb, pg_basebackup" in each for each in errors)
    assert "postgres.user: there is no user 'nobody_of_that_name' on this machine" in errors


@pytest.mark.slow
def test_check_finds_programs_of_another_major_version(made: Path, capsys: Capsys) -> None:
    programs = made / "bin"
    programs.mkdir()
    for name in ("initdb", "pg_basebackup", "pg_controldata", "pg_receivewal", "pg_rewind"):
        (programs / name).touch()
    postgres = programs / "postgres"
    postgres.write_text("#!/bin/sh\necho 'postgres (PostgreSQL) 14.9 (Debian 14.9-1)'\n")
    postgres.chmod(0o755)
    path = local(made)
    add_settings(path, "postgres", f'bin_dir = "{programs}"')
    told = [e for e in findings(capsys, path)["error"] if "bin_dir" in e]
    said = "'postgres (PostgreSQL) 14.9 (Debian 14.9-1)'"
    assert told == [f"postgres.bin_dir: expected PostgreSQL 15, but {programs} has {said}"]
    postgres.write_text("#!/bin/sh\necho 'postgres (PostgreSQL) 15.9'\n")
    assert f"PostgreSQL 15 is in {programs}" in findings(capsys, path)["ok"]


@pytest.mark.slow
def test_check_finds_data_that_others_may_enter(made: Path, capsys: Capsys) -> None:
    path = local(made)
    data = made / "nodes/ams/data"
    data.mkdir(mode=0o755, parents=True)
    (found,) = [e for e in findings(capsys, path)["error"] if "is accessible to" in e]
    assert found.startswith(str(data))
    data.chmod(0o700)
    assert not any("is accessible to" in e for e in findings(capsys, path)["error"])


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["agent", "fence", "steward"])
def test_what_needs_a_user_of_the_system_says_that_there_is_none(made: Path, verb: str) -> None:
    if verb == "fence" and os.geteuid() != 0:
        pytest.skip("a fence that is not root runs Postgres as itself")
    path = local(made)
    add_settings(path, "postgres", 'user = "nobody_of_that_name"')
    # Use a subprocess, because the agent configures logging for its whole process.
    argv = [sys.executable, "-m", "flightmode.cli.main", verb, "--config", path, "--node", "ams"]
    ran = subprocess.run(argv, capture_output=True, text=True, timeout=100, check=False)
    assert ran.returncode == 78, ran.stderr
    assert "FM402" in ran.stderr
    assert "there is no user 'nobody_of_that_name' on this machine" in ran.stderr
    assert "hint: adduser --system --group nobody_of_that_name" in ran.stderr


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--config {}", "--config={}", "-c {}", "-c{}"])
def test_a_hint_is_about_the_cluster_that_was_named(made: Path, capsys: Capsys, option: str) -> None:
    path = made / "flightmode.toml"
    ran = flightmode(capsys, "logs", "-n", "x", *(word.format(path) for word in option.split()))
    assert "choose from: ams, fra, wit" in ran.err
    assert f"hint: flightmode status --config {path}" in ran.err


@pytest.mark.slow
def test_on_a_node_the_log_of_another_is_not_its_own(
    made: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All machines use the same log paths, so the local file would be the wrong node's."""
    path = made / "flightmode.toml"
    mine = {load_cluster_dir(path).config.nodes["ams"].host}
    monkeypatch.setattr("flightmode.operations.local.cluster_dir._own_addresses", lambda: mine)
    for option in ([], ["--fence"], ["--postgres"]):
        ran = flightmode(capsys, "logs", "--node", "fra", "--config", path, *option)
        assert "the logs of fra are on its own machine" in ran.err
        assert " ".join(["logs", *option]) in ran.err
    options = ["--since", "2026-01-02 14:03 +01:00", "--lines", "5", "-f"]
    ran = flightmode(capsys, "logs", "--node", "fra", "--config", path, "--fence", *options)
    assert "logs --fence --since 2026-01-02T13:03:00+00:00 --lines 5 --follow" in ran.err


def test_what_nobody_thought_of_has_a_code_and_a_trace(tmp_path: Path, capsys: Capsys) -> None:
    journal = tmp_path / "journal.jsonl"
    journal.write_text(f"{'[' * 100_000}\n")
    ran = flightmode(capsys, "replay", journal, "--json")
    assert (ran.status, ran.error["code"]) == (70, "FM599")
    assert ran.error["message"].startswith("RecursionError: ")
    assert "Traceback" in ran.error["trace"]
    ran = flightmode(capsys, "replay", journal)
    assert ran.status == 70
    assert ran.err.startswith("Traceback")
    assert "error FM599: RecursionError: " in ran.err
    assert "hint: flightmode check" in ran.err


@pytest.mark.slow
def test_check_finds_an_address_that_is_not_this_machines(made: Path, capsys: Capsys) -> None:
    path = local(made)
    path.write_text(path.read_text().replace("127.0.0.1", "192.0.2.7"))
    assert any("can't listen on 192.0.2.7" in e for e in findings(capsys, path)["error"])


# ------------------------------------------------------------------------- which node


def test_a_node_is_named_or_found_and_never_guessed(made: Path) -> None:
    here = load_cluster_dir(made / "flightmode.toml")
    assert here.resolve_node("fra") == "fra"
    with pytest.raises(NodeUnnamed, match="choose from: ams, fra, wit"):
        here.resolve_node("nobody")
    with pytest.raises(NodeUnnamed, match="which node this machine is"):
        here.resolve_node(None)


def test_a_machine_is_known_by_its_name(made: Path) -> None:
    here = load_cluster_dir(made / "flightmode.toml")
    host = os.uname().nodename.lower()
    nodes = {**here.config.nodes, "fra": here.config.nodes["fra"].model_copy(update={"host": host})}
    renamed = ClusterDir(here.config.model_copy(update={"nodes": nodes}), here.path)
    assert renamed.resolve_node(None) == "fra"


@pytest.mark.slow
def test_the_operators_certificate_lies_beside_the_file_else_the_nodes_is_used(made: Path) -> None:
    here = load_cluster_dir(made / "flightmode.toml")
    assert here.find_operator_cert(None, None) == (made / "operator", "client")
    assert here.find_operator_cert(made / "nodes/fra/tls", None) == (made / "nodes/fra/tls", "node")
    assert load_cluster_dir(local(made)).find_operator_cert(None, "ams") == (
        made / "nodes/ams/tls",
        "node",
    )


# ------------------------------------------------------------------------- agent and fence


@pytest.mark.slow
def test_the_fence_gets_what_the_file_asks_for(made: Path) -> None:
    path = local(made)
    add_settings(path, "fence", 'nft = true\nwatchdog = "/dev/watchdog"')
    assert fence_argv(load_cluster_dir(path), "ams", root=True, postgres_uid=105) == [
        "flightmode-fence",
        "--socket",
        str(made / "nodes/ams/run/fence.sock"),
        "--node",
        "ams",
        "--heartbeat-key",
        str(made / "nodes/ams/secrets/heartbeat"),
        "--postgres-uid",
        "105",
        "--cgroup",
        "/sys/fs/cgroup/flightmode-main-ams",
        "--nft-table",
        "flightmode-ams",
        "--nft-port",
        "5432",
        "--watchdog",
        "/dev/watchdog",
    ]


def test_without_root_the_fence_is_asked_for_nothing_that_needs_it(made: Path) -> None:
    argv = fence_argv(load_cluster_dir(local(made)), "ams", root=False, postgres_uid=None)
    key = made / "nodes/ams/secrets/heartbeat"
    assert argv[3:] == ["--node", "ams", "--heartbeat-key", str(key)]
    key.unlink()
    argv = fence_argv(load_cluster_dir(local(made)), "ams", root=False, postgres_uid=None)
    assert argv[3:] == ["--node", "ams"]


def test_a_witness_has_no_fence(made: Path) -> None:
    with pytest.raises(RequestWrong, match="wit is a witness"):
        fence_argv(load_cluster_dir(local(made)), "wit", root=True, postgres_uid=1)


@pytest.mark.parametrize("verb", ["agent", "fence"])
def test_a_verb_of_a_node_asks_which_one(made: Path, capsys: Capsys, verb: str) -> None:
    ran = flightmode(capsys, verb, "--config", made / "flightmode.toml")
    assert ran.status == 64
    assert "error FM522" in ran.err


# ------------------------------------------------------------------------- words


@pytest.mark.parametrize(("text", "value"), [("90", 90), ("90s", 90), ("15m", 900), ("2h", 7200), (" 1.5 min ", 90)])
def test_durations_are_read_as_people_write_them(text: str, value: float) -> None:
    assert parse_duration(text) == value


@pytest.mark.slow
@pytest.mark.parametrize("text", ["", "x", "-5", "0", "25h", "1d", "5 m 3", "nan", "inf"])
def test_what_is_no_duration_is_a_usage_error(made: Path, capsys: Capsys, text: str) -> None:
    ran = flightmode(capsys, "pause", f"--for={text}", "--config", made / "flightmode.toml")
    assert (ran.status, "is no duration" in " ".join(ran.err.split())) == (2, True)


@pytest.mark.slow
@given(st.floats(0, 1e9))
def test_any_number_can_be_said(value: float) -> None:
    assert humanize_duration(value)
    assert format_size(value)


def test_sizes_and_durations_are_short() -> None:
    assert [format_size(n) for n in (0, 512, 3_500_000, 5e13)] == [
        "0",
        "512 B",
        "3.3 MiB",
        "45.5 TiB",
    ]
    assert [humanize_duration(s) for s in (-3, 0.4, 12, 300, 7300, 400000)] == [
        "0.0 s",
        "0.4 s",
        "12 s",
        "5 min",
        "2 h",
        "5 days",
    ]


def test_the_version_is_said(capsys: Capsys) -> None:
    assert flightmode(capsys, "--version").out.startswith("flightmode 0.")


def test_an_unknown_verb_is_a_usage_error(capsys: Capsys) -> None:
    ran = flightmode(capsys, "swim")
    assert ran.status == 2
    assert "No such command" in ran.err


def test_pictures_can_be_drawn_of_nothing() -> None:
    from rich.console import Console

    from flightmode.api.routes.build_status_response import build_cluster_status
    from tests.unit.views import NOW_S, member, seen, store

    console = Console(width=200, record=True, file=open(os.devnull, "w"))  # noqa: SIM115
    for each in (store(state=None), store(seen(member("ams")), reachable=False)):
        told = encode_status(build_cluster_status(view(store=each), None, NOW_S))
        console.print(render_status(told))
        if told["state"]:
            console.print(build_candidates_table(status_of(told), "fra", ""))
    text = console.export_text()
    assert "no cluster yet" in text
    assert "etcd does not answer ams: this may be out of date" in text
    assert "promoting fra: what it may lack" in text
    console.file.close()
