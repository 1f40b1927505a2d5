"""What `provision` does for [cache]: settings, secrets, files, steps and refusals."""

import os
import subprocess
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.cache import CacheTable
from flightmode.errors import ConfigInvalid
from flightmode.model.app.cache import DIRECTORY, PROXY, RUN_DIR, SENTINEL, SERVER, STATE_DIR, USER
from flightmode.model.hosts.optional_part_host_facts import CacheFacts, PortHolder
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.rollout.trust_new_ca import with_ca_files_only
from flightmode.parts.app.machines.provision.environment import (
    build_app_environment,
    recover_secrets_file,
    render_environment_file,
)
from flightmode.parts.cache.provision import facts as cache_facts
from flightmode.parts.cache.provision import units as cache_units
from flightmode.parts.cache.provision.conf import render_server_conf
from flightmode.parts.cache.provision.credentials import account_password, cache_tls_dir
from flightmode.pki import write_private
from flightmode.pki.certificate_checks import is_signed_by_cluster_ca
from flightmode.provision.apt_upgrade import OutdatedSoftware, plan_os_upgrade
from flightmode.provision.checks.newer_settings import list_unknown_settings
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import HostPlan, plan_host_steps
from flightmode.provision.service_probes import service_health_scripts
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.commands import flightmode
from tests.unit.provision.cache_setup import ACCOUNTS, TABLE, text_of, want
from tests.unit.provision.plan_setup import BARE, NOW_S, RELEASE, TEXT, done


def running(name: str, **cache: object) -> HostFacts:
    facts = done(want(name))
    return replace(facts, users=facts.users | {USER}, cache=CacheFacts(True, **cache))  # type: ignore[arg-type]


def planned(name: str, facts: HostFacts, table: str = TABLE) -> HostPlan:
    return plan_host_steps(parse_config(TEXT + table), want(name, table), facts, RELEASE, NOW_S)


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ('[cache]\nserver = "redis"', "cache.memory_mb.*missing"),
        ("[cache]\nmemory_mb = 0", "cache.memory_mb"),
        (f'{TABLE}eviction = "lru"', "cache.eviction"),
        (f"{TABLE}server_port = 5432", "5432 is already taken by nodes"),
        (f"{TABLE}server_port = 6379", "taken by cache.port"),
    ],
)
def test_wrong_settings_are_refused(table: str, said: str) -> None:
    with pytest.raises(ConfigInvalid, match=said):
        parse_config(TEXT + table)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("name", "units"), [("ams", [SENTINEL, SERVER]), ("wit", [SENTINEL]), ("web", [PROXY])])
def test_each_machine_gets_its_part_once(name: str, units: list[str]) -> None:
    titles = planned(name, BARE).step_titles
    assert [t[6:] for t in titles if t.startswith("start flightmode-cache")] == units
    assert ("redis-server.service" in titles[0]) == (SENTINEL in units)
    assert f"add the user {USER}" in titles
    assert planned(name, running(name)).steps == ()
    check = service_health_scripts.render_service_check(parse_config(TEXT + TABLE), want(name))
    assert ("CACHE_URL" if name == "web" else "its cache does not serve") in check


def test_the_files_limit_the_server_and_close_its_ports() -> None:
    unit = text_of(want("ams"), SERVER)
    for line in (f"User={USER}\n", "MemoryMax=768M\n", "OOMScoreAdjust=500\n", " hand-over "):
        assert line in unit
    for line in ("maxmemory 256mb\n", "appendonly yes\n", "tls-auth-clients yes\n", "\nport 0\n"):
        assert line in text_of(want("ams"), "server.conf")
    assert "10.0.0.9 } tcp dport { 6380, 26379 } accept" in text_of(want("wit"), "rules.nft")


def test_the_relay_s_unit_follows_the_release_that_has_its_program() -> None:
    facts = replace(running("web"), release="0.3.0")
    facts = replace(facts, held={path: held for path, held in facts.held.items() if not path.endswith(PROXY)})
    steps = planned("web", facts).steps
    installs = next(at for at, step in enumerate(steps) if step.release)
    writes = next(at for at, step in enumerate(steps) if any(file.path.endswith(PROXY) for file in step.files))
    assert installs < writes < [step.title for step in steps].index(f"restart {PROXY}")


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("line", "policy"),
    [
        ('environment.REDIS_URL = "{cache.url}"', "noeviction"),
        ('environment.REDIS_URL = "rediss://{cache.location}"', "noeviction"),
        ('environment.REDIS_HOST = "{queue.host}"', "noeviction"),
        ('workers.mail = "celery --broker $CACHE_URL worker"', "noeviction"),
        ('environment.REDIS_URL = "{queue.url}"', "allkeys-lru"),
        ('environment.REDIS_CACHE_URL = "{cache.url}"', "allkeys-lru"),
    ],
)
def test_an_edit_of_the_application_restarts_the_servers_if_it_changes_the_eviction(line: str, policy: str) -> None:
    before = f'{TABLE}[databases.app]\n[app]\ncommand = "serve"\ncheck_path = "/"\n'
    facts = replace(running("ams"), held=done(want("ams", before)).held)
    assert text_of(want("ams", before + line), "/eviction") == f"{policy}\n"
    is_restarted = f"reload or restart {SERVER}" in planned("ams", facts, before + line).step_titles
    assert is_restarted == (policy == "noeviction")


def test_a_new_limit_restarts_the_replica_first_and_each_server_once(tmp_path: Path) -> None:
    *_, first, then = planned("ams", running("ams"), TABLE.replace("256", "128")).steps
    assert ("restart-replica" in first.command, first.in_turn, then.in_turn) == (True, False, True)
    is_new = then.command.partition(" || ")[0]
    for path in (RUN_DIR, f"{DIRECTORY}/tls", DIRECTORY, "/etc/systemd/system"):
        is_new = is_new.replace(f"{path}/", f"{tmp_path}/")
    for name in (SERVER, "server.conf", "eviction", "peer.pem"):
        (tmp_path / name).touch()

    def is_skipped() -> bool:
        return subprocess.run(["sh", "-c", is_new], check=False).returncode == 0

    assert not is_skipped()
    (tmp_path / "started").touch()
    assert is_skipped()
    os.utime(tmp_path / "started", (1, 1))
    assert not is_skipped()


def list_upgrade_commands(name: str, *, reboot: bool) -> list[str]:
    age = OutdatedSoftware((), frozenset({SENTINEL, SERVER}), reboot)
    return [each.command for each in plan_os_upgrade(parse_config(TEXT + TABLE), want(name), age).steps]


def run_on_node(command: str, systemctl: str = "echo active") -> tuple[int, str]:
    """Run a step in a real shell.  A verb of the cache's daemon only prints its name."""
    for verb in ("step-down", "restart-server", "restart-sentinel"):
        command = command.replace(cache_units.daemon_command(verb), f"echo {verb}")
    script = f"systemctl() {{ {systemctl}; }}\n{command}"
    ran = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    return ran.returncode, (ran.stdout + ran.stderr).strip()


@pytest.mark.parametrize(
    ("systemctl", "outcome"),
    [
        *((f"echo {state}", (0, "step-down")) for state in ("active", "activating", "reloading", "")),
        *((f"echo {state}", (0, "")) for state in ("inactive", "failed")),
        ("echo no bus >&2; false", (1, "no bus")),
    ],
)
def test_only_a_server_that_is_seen_stopped_reboots_without_a_hand_over(
    systemctl: str, outcome: tuple[int, str]
) -> None:
    first, *rest = list_upgrade_commands("ams", reboot=True)
    assert run_on_node(first, systemctl) == outcome
    assert rest == list_upgrade_commands("wit", reboot=True)


def test_an_upgrade_of_debian_restarts_the_cache_through_its_daemon() -> None:
    ran = [run_on_node(each) for each in list_upgrade_commands("ams", reboot=False)]
    assert ran == [(0, "restart-sentinel"), (0, "restart-server")]


def test_a_sentinel_forgets_a_removed_node_and_flushed_rules_come_back() -> None:
    assert planned("wit", running("wit", peers=("10.0.0.1",))).steps == ()
    (step,) = planned("wit", running("wit", peers=("10.0.0.1", "10.0.0.7"))).steps
    assert (step.title, step.in_turn) == (f"restart {SENTINEL}", True)
    titles = planned("wit", running("wit", lacks_rules=True)).step_titles
    assert titles == ["load the cache's firewall rules"]


def test_a_cache_that_leaves_is_removed_and_its_data_stays() -> None:
    _names_of_units, step = planned("ams", running("ams", units=(SENTINEL, SERVER)), "").steps
    assert step.command.index(SERVER) < step.command.index(SENTINEL) < step.command.index("rm -rf")
    assert STATE_DIR not in step.command
    (step,) = planned("ams", running("ams", units=(SENTINEL, SERVER, PROXY))).steps
    assert (step.title, "rm -rf" in step.command) == (f"remove {PROXY}", False)
    steps = plan_uninstall(want("ams")).steps
    assert "remove the cache's firewall rules" in [each.title for each in steps]
    assert STATE_DIR in steps[-1].command


def test_what_a_host_lacks_is_refused_before_any_change() -> None:
    def refusal(facts: HostFacts, table: str = TABLE) -> str:
        return "".join(planned("ams", facts, table).unfit)

    valkey = f'{TABLE}server = "valkey"'
    assert "Debian 12 has only Redis" in refusal(BARE, valkey)
    assert "Valkey" not in refusal(replace(BARE, version="13"), valkey)
    assert "with valkey" in refusal(running("ams", program="valkey"))
    assert "server_port = 7000" in refusal(running("ams", server_port=7000))
    assert not refusal(running("ams", server_port=6380))
    assert "at most 255" in refusal(running("ams", memory_mb=1535))
    assert "cache.server_port" in refusal(running("ams", holders=(PortHolder(6380, "", "nc"),)))
    assert not refusal(running("ams", memory_mb=1536, holders=(PortHolder(6380, SERVER, "redis"),)))


def test_the_facts_are_read_from_the_host_s_files(tmp_path: Path) -> None:
    host = want("wit")
    (tmp_path / "settings.json").write_text(text_of(host, "settings.json"))
    (tmp_path / "sentinel.conf").write_text("sentinel known-sentinel cache 10.0.0.7 26379 x\n")
    (tmp_path / SENTINEL).touch()
    text = cache_facts.render_facts_script(host)
    assert text in render_facts_script(host)
    for path in (DIRECTORY, STATE_DIR, "/etc/systemd/system"):
        text = text.replace(path, str(tmp_path))
    tools = "ss() { :; }; nft() { false; }\n"
    said = subprocess.run(["sh", "-c", tools + text], capture_output=True, text=True, check=True)
    found = (parse_facts(f"{said.stdout}end") or BARE).cache
    assert (found.program, found.peers, found.units) == ("redis", ("10.0.0.7",), (SENTINEL,))
    assert found.server_port == 6380
    assert all((found.is_installed, found.lacks_rules, found.memory_mb))


@pytest.mark.slow
def test_the_witness_gets_no_key_to_the_data_and_certificates_are_renewed(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "there is no cache" in flightmode(capsys, "url", "--cache", "--config", toml).err
    toml.write_text(toml.read_text() + TABLE)
    here, home = load_cluster_dir(toml), toml.parent
    url = flightmode(capsys, "url", "--cache", "--config", toml).out.strip()
    assert url == f"redis://:{account_password(home, 'default')}@127.0.0.1:6379/0"
    assert build_app_environment(here.config, home)["CACHE_URL"] == url

    def host(name: str) -> DesiredHost:
        return build_desired_host(here.config, name, load_host_bundle(here.config, toml, name))

    secret = (home / "secrets/cache").read_text().strip()
    words = {"secret": secret, **{name: account_password(home, name) for name in ACCOUNTS}}
    held = b"".join(each.content for each in host("wit").files).decode("latin-1")
    assert [name for name, word in words.items() if word in held] == ["sentinel", "watcher"]
    assert text_of(host("wit"), "secrets/cache-watcher").strip() == words["watcher"]
    before = host("ams")
    assert text_of(before, "secrets/cache").strip() == secret
    assert not is_signed_by_cluster_ca(cache_tls_dir(home, "ams"), "client")
    assert not any(each.path.endswith("peer.pem") for each in with_ca_files_only(before).files)
    issue_certificates(here)
    (renewed,) = (each for each in host("ams").files if each.path.endswith("peer.pem"))
    assert renewed.content.decode() != text_of(before, "peer.pem")
    assert (renewed.restarts, renewed.owned.mode) == ((SENTINEL, SERVER), 0o640)


def test_queues_get_a_database_of_their_own_unless_the_secrets_name_another_service(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    app = '\n[app]\ncommand = "serve"\nsecrets_file = "secrets/app.env"\n'
    toml.write_text(toml.read_text() + TABLE + app)
    config, home = load_cluster_dir(toml).config, toml.parent
    url = flightmode(capsys, "url", "--queue", "--config", toml).out.strip()
    assert url == f"redis://queue:{account_password(home, 'default')}@127.0.0.1:6379/15"
    for secrets, expected in (("", url), ('QUEUE_URL="sqs://mine"\n', "sqs://mine")):
        write_private(home / "secrets/app.env", secrets)
        variables = build_app_environment(config, home)
        assert variables["QUEUE_URL"] == expected
        assert recover_secrets_file(render_environment_file(variables), config, home) == secrets


def test_a_missing_locale_of_the_host_stops_no_server_and_no_sentinel() -> None:
    for unit in (cache_units.render_server_unit(64), cache_units.render_sentinel_unit()):
        assert "\nEnvironment=LC_ALL=C.UTF-8\n" in unit


def test_an_older_release_never_starts_with_the_settings_of_a_newer_one() -> None:
    old = replace(running("ams"), held={})
    steps = plan_host_steps(parse_config(TEXT + TABLE), want("ams"), old, "newer", NOW_S).steps
    at = next(number for number, step in enumerate(steps) if step.release)
    later = {file.path for step in steps[at:] for file in step.files}
    assert {"/etc/flightmode/flightmode.toml", "/etc/flightmode/cache/server.conf"} <= later
    assert not later & {file.path for step in steps[:at] for file in step.files}
    assert [bool(step.files) for step in steps[at + 1 : at + 3]] == [True, True], "before restarts"


def test_of_the_administration_the_application_may_only_look() -> None:
    lines = render_server_conf(CacheTable(memory_mb=64), "10.0.0.1", defaultdict(lambda: "secret")).splitlines()
    added = [{e for e in line.split("-@admin")[1].split() if e[0] == "+"} for line in lines if "-@admin" in line]
    assert added == [{"+client|list", "+role", "+lastsave", "+module|list", "+slowlog|len"}] * 2


def test_a_host_that_keeps_a_release_without_the_relay_is_refused() -> None:
    config = parse_config(TEXT + TABLE)
    assert "run `flightmode upgrade` first" in list_unknown_settings(config, "0.3.0")[0]
    assert list_unknown_settings(config, "0.4.0") == ()
