"""The files that flightmode.toml names, from the operator's directory to each host's plan."""

import hashlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.pki import CertificateAuthority, write_private
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.desired.desired_state import ETC, PROXY, STEWARD, TOML, DesiredFile, Ownership
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import FileState, HostFacts
from flightmode.provision.facts_with_parts import render_facts_script
from flightmode.provision.plan import HostPlan, plan_host_steps
from tests.unit.provision.plan_setup import BUNDLE, NOW_S, RELEASE, TEXT, done

PEM = CertificateAuthority.create("storage").pem
BACKUP = '\n[backup]\nkind = "s3"\nbucket = "old"\nendpoint = "s3.test"\nca_file = "{}" # ours\n'
PAGE = '\n[status_page]\nbucket = "page"\nendpoint = "s3.test"\nca_file = "page.pem"\n'
USERS = '\n[proxy]\nusers_file = "{}"\n'
POOL = '[proxy.databases."a.b"]\nuser = "shop"\nsecret_file = "pool"\n'
BY_HAND = FileState(0o644, "root:root", "digest")

Planner = Callable[..., HostPlan]


@pytest.fixture
def plan_host(tmp_path: Path) -> Planner:
    """Return a planner for a host that has everything else, and also the files in `held`."""

    def plan_one(name: str, table: str, held: dict[str, FileState] | None = None) -> HostPlan:
        text = TEXT + table
        (tmp_path / "flightmode.toml").write_text(text)
        config = parse_config(text, base=tmp_path)
        named = read_named_files(config, tmp_path / "flightmode.toml", name)
        files = {**BUNDLE.files, "flightmode.toml": text.encode()}
        host = build_desired_host(config, name, replace(BUNDLE, files=files, named=named))
        assert all(path in render_facts_script(host) for path in held or ())
        facts: HostFacts = replace(done(host), held={**done(host).held, **(held or {})})
        return plan_host_steps(config, host, facts, RELEASE, NOW_S)

    return plan_one


def list_written(planned: HostPlan) -> dict[str, DesiredFile]:
    assert planned.unfit == ()
    return {file.path: file for step in planned.steps for file in step.files}


def test_only_the_hosts_that_read_a_file_get_it(plan_host: Planner, tmp_path: Path) -> None:
    for name in ("certs/ca.pem", "page.pem", "secrets/users", "pool"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        write_private(tmp_path / name, PEM)
    table = BACKUP.format("certs/ca.pem") + PAGE + USERS.format("secrets/users") + POOL

    def list_owners(name: str) -> dict[str, Ownership]:
        files = list_written(plan_host(name, table)).values()
        return {each.path.removeprefix(f"{ETC}/"): each.owned for each in files}

    postgres, own = Ownership(0o600, "postgres:postgres"), Ownership(0o600, "flightmode:flightmode")
    assert list_owners("ams") == {"certs/ca.pem": postgres, "page.pem": postgres}
    assert list_owners("wit") == {"page.pem": own}
    assert list_owners("web") == {"secrets/users": own, "pool": own}
    assert "-m 0750 -o root -g postgres" in plan_host("ams", table).steps[0].command
    assert PROXY in plan_host("web", table).step_titles[-1]


def test_a_changed_file_replaces_the_old_one_and_restarts_its_reader(plan_host: Planner, tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text(PEM.decode(), encoding="utf-16", newline="\r\n")
    same = FileState(0o600, "postgres:postgres", hashlib.sha256(PEM).hexdigest())
    assert plan_host("ams", BACKUP.format("ca.pem"), {f"{ETC}/ca.pem": same}).steps == ()
    changed = plan_host("ams", BACKUP.format("ca.pem"), {f"{ETC}/ca.pem": replace(same, digest="x")})
    assert changed.step_titles == [f"write {ETC}/ca.pem", f"restart {STEWARD}"]


@pytest.mark.parametrize("written", ["{home}/ams.pem", "tls/../ams.pem", "{node}.pem"])
def test_a_file_from_elsewhere_is_a_copy_that_the_host_s_toml_names(
    plan_host: Planner, tmp_path: Path, written: str
) -> None:
    (tmp_path / "ams.pem").write_bytes(PEM)
    table = BACKUP.format(written.replace("{home}", str(tmp_path)))
    (path, copy), (_, toml) = list_written(plan_host("ams", table)).items()
    assert (path.startswith(f"{ETC}/files/"), copy.content, toml.path) == (True, PEM, TOML)
    assert parse_config(toml.content.decode(), base=Path(ETC)).backup.ca_file == Path(path)
    # Another operator's computer lacks the file.
    (tmp_path / "ams.pem").unlink()
    assert list_written(plan_host("ams", table, {path: BY_HAND})) == {TOML: toml}


def test_a_file_that_was_put_on_the_host_by_hand_stays(plan_host: Planner, tmp_path: Path) -> None:
    assert plan_host("ams", BACKUP.format("ca.pem"), {f"{ETC}/ca.pem": BY_HAND}).steps == ()
    # Such as the system's own list of authorities, which this computer has too.
    (both := tmp_path / "system.pem").write_bytes(PEM)
    for path in (str(both), "/srv/only-there.pem"):
        assert list_written(plan_host("ams", BACKUP.format(path), {path: BY_HAND})) == {}


def test_a_missing_or_bad_file_stops_the_hosts_that_need_it(plan_host: Planner, tmp_path: Path) -> None:
    missing = plan_host("ams", BACKUP.format("ca.pem"))
    assert missing.steps == ()
    assert f"{tmp_path}/ca.pem is not on this computer, and {ETC}/ca.pem is not" in missing.unfit[0]
    assert plan_host("wit", BACKUP.format("ca.pem")).unfit == ()
    for content in (b"", b"<html>Not found</html>", b"\x30\x82\x00\x01"):
        (tmp_path / "ca.pem").write_bytes(content)
        (problem,) = plan_host("ams", BACKUP.format("ca.pem"), {f"{ETC}/ca.pem": BY_HAND}).unfit
        assert f"backup.ca_file, but {tmp_path}/ca.pem" in problem
    (tmp_path / "ca.pem").write_text("word")
    (tmp_path / "ca.pem").chmod(0o644)
    assert "chmod 600" in plan_host("web", USERS.format("ca.pem")).unfit[0]
    assert "is not a file" in plan_host("web", USERS.format(tmp_path)).unfit[0]
