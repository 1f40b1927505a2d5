"""Which edits of flightmode.toml restart Flightmode's own services."""

import asyncio
import os
import re
import subprocess
from contextlib import nullcontext
from dataclasses import asdict, replace
from pathlib import Path
from unittest.mock import Mock

import pytest

import flightmode
from flightmode.api.hooks import ApiNode
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.config import parse_config
from flightmode.errors import StepFailed
from flightmode.machine.live_app_settings import AppSettingsFollower, LiveAppSettings
from flightmode.parts.app.hooks.api import HOOKS
from flightmode.parts.entry.hooks.api import HOOKS as ENTRY
from flightmode.parts.entry.state.rules.site_facts import site_facts_of
from flightmode.provision.apply import run_plans
from flightmode.provision.checks.edits_without_restart import (
    FOLLOWED_APP_KEYS,
    STAMPED_APP_KEYS,
    UNREAD_APP_KEYS,
    UNREAD_STAGING_KEYS,
    is_unread_edit,
)
from flightmode.provision.desired.desired_state import AGENT, APP_EDITED, PROXY, STEWARD, TOML, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.plan import plan_host_steps
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import HostPlan
from flightmode.remote.port import RemoteCommandResult
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY
from tests.unit.provision.app_plan_setup import WITH_MAIL, has
from tests.unit.provision.plan_setup import BUNDLE, NOW_S, RELEASE, done

BEFORE = f'[postgres.parameters]\nwork_mem = "8MB"\n{WITH_MAIL}'
VARIABLE = f'{BEFORE}environment.MODE = "new"\n'
RESTARTS = {f"restart {AGENT}", f"restart {STEWARD}"}


def build_host(text: str, name: str, toml: str = "") -> DesiredHost:
    bundle = replace(BUNDLE, files={**BUNDLE.files, "flightmode.toml": (toml or text).encode()})
    return build_desired_host(parse_config(text), name, bundle)


def build_facts(name: str = "ams", toml: str = BEFORE) -> HostFacts:
    facts, held = has(BEFORE, name), done(build_host(BEFORE, name, toml)).held[TOML]
    return replace(facts, held={**facts.held, TOML: held}, toml=toml.encode())


def plan_edit(text: str, facts: HostFacts, name: str = "ams") -> HostPlan:
    return plan_host_steps(parse_config(text), build_host(text, name), facts, RELEASE, NOW_S)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", ["ams", "wit", "web"])
@pytest.mark.parametrize(
    "text",
    [VARIABLE, BEFORE.replace('"serve"', '"other"'), BEFORE.replace('"send"', '"other"'), f"{BEFORE}# A note.\n"],
    ids=["variable", "command", "worker's command", "comment"],
)
def test_an_edit_that_no_service_reads_only_writes_the_file(text: str, name: str) -> None:
    (step,) = plan_edit(text, build_facts(name), name).steps
    assert [(each.path, each.keeps_time) for each in step.files] == [(TOML, True)]


def list_restarted(plan: HostPlan) -> list[str]:
    return [unit for unit in (AGENT, STEWARD, PROXY) if any(unit in title for title in plan.step_titles)]


@pytest.mark.slow
@pytest.mark.parametrize("line", ['health_path = "/up"', 'check_path = "/"', 'run_once = ["mail"]', 'database = "b"'])
@pytest.mark.parametrize(("name", "readers"), [("ams", [STEWARD, PROXY]), ("wit", [STEWARD]), ("web", [PROXY])])
def test_only_the_readers_restart_also_after_an_interruption(line: str, name: str, readers: list[str]) -> None:
    text, facts = f"{BEFORE}{line}\n", build_facts(name)
    plan = plan_edit(text, facts, name)
    assert list_restarted(plan) == readers
    assert [each.stamp for step in plan.steps for each in step.files if each.keeps_time] == [APP_EDITED]
    for began_s, owed in ((10.0, readers), (30.0, [])):
        later = replace(facts, written_s={APP_EDITED: 20.0}, began_s={AGENT: 10.0, STEWARD: began_s, PROXY: began_s})
        assert list_restarted(plan_edit(BEFORE, later, name)) == owed


def test_an_edit_of_the_automatic_rollback_restarts_no_agent() -> None:
    assert list_restarted(plan_edit(f'{BEFORE}[alerts]\nrollback = "never"\n', build_facts())) == [STEWARD, PROXY]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("old", "new", "is_unread"),
    [
        ("[proxy]\n[cache]", "[cache]\n[proxy]", True),
        ("[entry.dns]\n[entry.floating]", "[entry.floating]\n[entry.dns]", True),
        ("[nodes.a]\nhost = 'h'\napi_port = 1", "[nodes.a]\napi_port = 1\nhost = 'h'", True),
        ("[nodes.a]\n[nodes.b]", "[nodes.b]\n[nodes.a]", False),
        ("[people.a]\n[people.b]", "[people.b]\n[people.a]", False),
        ("[provision.apps]\na = {}\nb = {}", "[provision.apps]\nb = {}\na = {}", False),
        ("[app.staging]", "[app.staging]\nport = 9000\nworkers = ['a']", True),
        ("[app.staging]", "[app.staging]\ndomain = 'a.example.org'", False),
        ("[app]", "[app]\nhealth_path = '/up'", False),
    ],
)
def test_only_a_new_meaning_counts(old: str, new: str, *, is_unread: bool) -> None:
    (file,) = (each for each in build_host(BEFORE, "ams", new).files if each.path == TOML)
    assert is_unread_edit(file, build_facts(toml=old)) is is_unread


def test_an_edit_that_a_service_reads_restarts_it() -> None:
    plan = plan_edit(f"{VARIABLE}[proxy]\nport = 6000\n", build_facts())
    assert {*plan.step_titles} >= RESTARTS
    assert not any(each.keeps_time for step in plan.steps for each in step.files)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("toml", [BEFORE.replace("8MB", "9MB"), "[half", "app = 1"], ids=["edited", "cut", "no table"])
def test_the_host_s_own_file_decides(toml: str) -> None:
    assert {*plan_edit(VARIABLE, build_facts(toml=toml)).step_titles} >= RESTARTS


@pytest.mark.parametrize(
    ("line", "more_steps"),
    [
        ('workers.more = "x"', []),
        # The scan of the containers' layers gets this setting as an argument.
        ("start_s = 90", ["write /etc/systemd/system/flightmode-layers.service", "reload systemd's units"]),
    ],
)
def test_nothing_restarts_for_what_services_follow(line: str, more_steps: list[str]) -> None:
    text, newer = f"{BEFORE}{line}\n", build_facts()
    assert [each.title for each in plan_edit(text, newer).steps] == [f"write {TOML}", *more_steps]


def test_running_services_follow_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, draft, inbox = tmp_path / "flightmode.toml", tmp_path / "draft", ReportInbox(lambda: 0.0)
    monkeypatch.setattr(AppSettingsFollower.__init__, "__defaults__", (path,))
    follower = AppSettingsFollower(config := parse_config(BEFORE))
    node = ApiNode(config, "ams", (), Mock(), Mock())
    HOOKS.start(Mock(inbox=inbox, cluster="main"), node)
    first = LiveAppSettings(("mail",), (), 60, (), None, None)
    second = LiveAppSettings(("mail", "more"), ("/s/",), 9, ("more",), None, None)
    assert follower.read_settings() == first
    assert asdict(first).keys() == FOLLOWED_APP_KEYS | STAMPED_APP_KEYS - {"database"}
    edited = f'{BEFORE}workers.more = "x"\nstatic."/s/" = "s"\nstart_s = 9\nrun_once = ["more"]\n'
    for text, expected in ((edited, second), ("[half", second), (BEFORE, first)):
        draft.write_text(text)
        os.utime(draft, (5, 5))
        draft.replace(path)
        assert (follower.read_settings(), inbox.current_evidence().expected.workers) == (expected, expected.workers)
        assert inbox.current_evidence().expected.run_once == expected.run_once


def test_a_running_api_follows_the_site_s_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, inbox = tmp_path / "flightmode.toml", ReportInbox(lambda: 0.0)
    monkeypatch.setattr(AppSettingsFollower.__init__, "__defaults__", (path,))
    api = Mock(inbox=inbox, cluster="main", agent=Mock(now_s=float, wall_s=float))
    ENTRY.start(api, Mock(config=parse_config(WITH_ENTRY), peer_urls=()))
    for line, expected in (
        ('static."/s/" = "s"\nhealth_path = "/up"', (("/s/",), "/up", True)),
        ('check_path = "/"', ((), "/", False)),
        ("", ((), "/health", True)),
    ):
        (draft := tmp_path / "draft").write_text(f"[app]\n{line}")
        draft.replace(path)
        site = site_facts_of(inbox.current_evidence())
        assert site is not None
        assert (site.seen.site.static, site.seen.site.health_path, site.seen.site.has_health_page) == expected


@pytest.mark.slow
def test_a_first_application_restarts_the_services() -> None:
    facts = build_facts(toml=BEFORE.replace('"serve"', '""'))
    assert {*plan_edit(BEFORE, facts).step_titles} >= RESTARTS


@pytest.mark.slow
def test_a_restart_that_is_owed_stays_due() -> None:
    interrupted = replace(build_facts(), written_s={TOML: 20.0}, began_s={AGENT: 10.0, STEWARD: 10.0})
    for facts in (interrupted, replace(build_facts(), release="older"), replace(build_facts(), toml=b"")):
        assert {*plan_edit(VARIABLE, facts).step_titles} >= RESTARTS


@pytest.mark.slow
def test_the_new_file_has_the_time_of_the_old_one_and_replaces_no_other(tmp_path: Path) -> None:
    async def put(path: str, content: bytes, **_: object) -> None:
        await asyncio.to_thread(Path(path).write_bytes, content)

    async def run(command: str, **_: object) -> RemoteCommandResult:
        return RemoteCommandResult(*await asyncio.to_thread(subprocess.getstatusoutput, command), "")

    path = tmp_path / "flightmode.toml"
    (step,) = plan_edit(VARIABLE, build_facts()).steps
    plans = [HostPlan("ams", (), (replace(step, files=(replace(step.files[0], path=str(path)),)),))]
    refused, others = pytest.raises(StepFailed, match="somebody else"), f'{BEFORE}health_path = "/up"\n'
    for found, outcome, left in ((BEFORE, nullcontext(), VARIABLE), (others, refused, others)):
        path.write_text(found)
        os.utime(path, (5.5, 5.5))
        with outcome:
            asyncio.run(run_plans(plans, {"ams": Mock(put=put, run=run)}, NOTHING_NEW, Mock()))
        assert [(each.read_text(), each.stat().st_mtime) for each in tmp_path.iterdir()] == [(left, 5.5)]
    path.write_text(BEFORE)
    os.utime(path, (5.5, 5.5))
    stamped = replace(step, files=(replace(step.files[0], path=str(path), stamp=str(tmp_path / "stamp")),))
    asyncio.run(run_plans([HostPlan("ams", (), (stamped,))], {"ams": Mock(put=put, run=run)}, NOTHING_NEW, Mock()))
    assert (tmp_path / "stamp").stat().st_mtime > path.stat().st_mtime == 5.5


@pytest.mark.slow
def test_no_service_reads_a_key_that_restarts_nothing() -> None:
    root = Path(flightmode.__file__).parent
    keys = (*UNREAD_APP_KEYS, *(f"staging.{each}" for each in UNREAD_STAGING_KEYS))
    reads = re.compile(rf"(?<!parts)\.app\.({'|'.join(keys)})\b")
    of_commands = re.compile(
        r"\b(cli|operations|provision|project|bundle)/|hooks/credentials|^config/(\w+/)?(\w+_rules|entry_edit|\w*staging\w*)"
        r"|^parts/app/(release/|machines/(?!runner/)|deploy/(?!api/|store/|rules/|orders/\w*dut))"
    )
    files = (each for each in root.rglob("*.py") if not of_commands.search(str(each.relative_to(root))))
    readers = sorted((each.name, found[0]) for each in files if (found := reads.search(each.read_text())))
    # `provision` writes the eviction into the cache's own file.
    assert readers == [("cache_eviction.py", ".app.environment")]
