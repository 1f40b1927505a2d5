"""What `provision` plans for an application, and what its scripts do in a scratch root."""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.model.app import app_paths
from flightmode.model.hosts.optional_part_host_facts import EntryHostFacts, PortHolder
from flightmode.parts.app.deploy.provision import facts as app_facts
from flightmode.parts.app.deploy.provision import settings_scripts
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT, render_sandbox
from flightmode.parts.app.workers import steps
from flightmode.parts.entry.provision.plan import plan_entry_removal
from flightmode.provision import facts_with_parts
from flightmode.provision.desired.desired_state import PROXY, UNITS
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.plan import TAKEOVER, HostPlan, plan_host_steps
from flightmode.provision.step import AppWork
from tests.unit.provision.app_plan_setup import PLAIN, WITH_MAIL, has, host
from tests.unit.provision.plan_setup import BUNDLE, NOW_S, RELEASE, TEXT

MAIL = app_paths.worker_unit("mail")


def planned(text: str, found: HostFacts, name: str = "web") -> HostPlan:
    return plan_host_steps(parse_config(text), host(text, name), found, RELEASE, NOW_S)


def test_nothing_is_started_before_the_first_release() -> None:
    found = has(WITH_MAIL, released=False, state="inactive")
    assert (planned(WITH_MAIL, found).step_titles, planned(WITH_MAIL, found).app) == (
        [],
        AppWork.RELEASE,
    )
    assert [step.title for step in planned(PLAIN.replace("serve", "other"), found).steps] == [
        f"write {UNITS}/{app_paths.WEB_UNIT}",
        "reload systemd's units",
        f"remove {MAIL}",
    ]


@pytest.mark.parametrize(
    "text",
    [
        PLAIN,
        WITH_MAIL.replace('"serve"', '"other"'),
        WITH_MAIL.replace('"send"', '"other"'),
        f'{WITH_MAIL}workers.more = "x"',
    ],
)
def test_a_live_application_changes_only_in_its_own_turn(text: str) -> None:
    made = planned(text, has(WITH_MAIL))
    assert (made.steps, made.app, made.step_titles) == ((), AppWork.RESTART, [AppWork.RESTART])


@pytest.mark.slow
def test_a_restart_needs_a_reason() -> None:
    found = has(PLAIN)
    assert planned(PLAIN, found).app is AppWork.NOTHING
    assert planned(PLAIN, has(PLAIN, state="activating")).app is AppWork.NOTHING
    assert planned(PLAIN, has(PLAIN, state="inactive")).app is AppWork.RESTART
    interrupted = replace(found, app=replace(found.app, is_unfinished=True))
    assert planned(PLAIN, interrupted).app is AppWork.RESTART
    other = build_desired_host(parse_config(PLAIN), "web", replace(BUNDLE, environment={"KEY": "new"}))
    assert plan_host_steps(parse_config(PLAIN), other, found, RELEASE, NOW_S).app is AppWork.RESTART
    assert app_paths.ENVIRONMENT in facts_with_parts.render_facts_script(other)
    assert planned(TEXT, found).app is AppWork.REMOVE


def test_a_node_s_proxy_belongs_to_the_application_too() -> None:
    ams = host(PLAIN, "ams")
    assert ams.entry_ports == {6432: PROXY}
    holds = EntryHostFacts(holders=(PortHolder(6432, PROXY, "python3"),))
    older = replace(has(PLAIN, "ams"), release="older", entry=holds)
    assert TAKEOVER in planned(PLAIN, older, "ams").step_titles
    assert PROXY not in "".join(step.command for step in plan_entry_removal(ams).steps)


def test_the_sandbox_hides_no_directory_that_the_application_needs() -> None:
    text = '[postgres]\nsocket_dir = "/tmp"\n[proxy]\nsocket_dir = "/run/postgresql"\n'
    lines = render_sandbox(parse_config(f'{PLAIN}{text}[paths]\nstate_dir = "/srv/a $b%"\n')).splitlines()
    assert 'InaccessiblePaths="-/srv/a $b%%"' in lines
    assert not {"InaccessiblePaths=-/tmp", "InaccessiblePaths=-/run/postgresql"} & {*lines}


def test_a_command_runs_behind_the_link_and_gets_the_signals_itself(tmp_path: Path) -> None:
    (tmp_path / "one/.venv/bin").mkdir(parents=True)
    program = tmp_path / "one/.venv/bin/serve"
    program.write_text('#!/bin/sh\nprintf "%s\\n" $$ "$PWD" "$@"\n')
    program.chmod(0o755)
    (tmp_path / "current").symlink_to("one")
    command = """true && serve "$KEY" '%h $KEY \\'"""
    argv = ["sh", "-c", RUN_SCRIPT, "run", str(tmp_path / "current"), command]
    variables = {"PATH": "/usr/bin:/bin", "KEY": "a\n$b"}
    with subprocess.Popen(argv, env=variables, stdout=subprocess.PIPE, text=True) as ran:
        assert ran.communicate()[0] == f"{ran.pid}\n{tmp_path / 'one'}\na\n$b\n%h $KEY \\\n"


@pytest.mark.slow
def test_a_change_can_be_taken_back_even_after_an_interruption(tmp_path: Path) -> None:
    def at(path: str) -> Path:
        return tmp_path / path.lstrip("/")

    def run(script: str) -> str:
        # That program needs systemd itself.
        moved = script.replace(steps._render_call("pause"), "systemctl let-finish")
        for directory in ("/etc/", "/opt/", "/run/"):
            moved = moved.replace(directory, f"{tmp_path}{directory}")
        told = f'systemctl() {{ echo "$*" >> {tmp_path}/calls; [ $1 != is-active ] || echo active; }}'
        argv = ["sh", "-c", f"{told}\nsync() {{ :; }}\n{moved}"]
        return subprocess.run(argv, check=True, capture_output=True, text=True).stdout

    def installed() -> dict[str, str]:
        return {each.name: each.read_text() for each in (*at(UNITS).iterdir(), at(app_paths.ENVIRONMENT))}

    for path in (UNITS, app_paths.DIRECTORY, app_paths.CURRENT):
        at(path).mkdir(parents=True)
    for path in (
        app_paths.ENVIRONMENT,
        *(f"{UNITS}/{name}" for name in (app_paths.WEB_UNIT, MAIL, PROXY)),
    ):
        at(path).write_text("old")
    old, new = (
        installed(),
        dict.fromkeys(("environment", app_paths.WEB_UNIT, app_paths.worker_unit("b")), "new"),
    )
    for _ in range(2):
        run(settings_scripts.BEGIN)
        for name in new:
            (at(settings_scripts.NEXT) / name).write_text("new")
            os.chmod(at(settings_scripts.NEXT) / name, 0o600)
        run(settings_scripts.install_files_command(settings_scripts.NEXT))
    assert installed() == {**new, PROXY: "old"}
    assert at(app_paths.ENVIRONMENT).stat().st_mode & 0o777 == 0o600
    assert at("calls").read_text().splitlines()[:5] == [
        f"let-finish {MAIL}",
        f"disable --quiet --now {MAIL}",
        f"reset-failed {MAIL}",
        f"enable --quiet {app_paths.WEB_UNIT} {app_paths.worker_unit('b')} --no-reload",
        "daemon-reload",
    ]
    assert app_facts.parse_app_facts(run(app_facts.SCRIPT)).is_unfinished
    run(settings_scripts.install_files_command(settings_scripts.BEFORE))
    run(settings_scripts.END)
    assert installed() == old
    assert facts_with_parts.parse_facts(f"{run(app_facts.SCRIPT)}end") == replace(
        facts_with_parts.parse_facts("end") or HostFacts(), app=has(WITH_MAIL).app
    )
    run(settings_scripts.STOP_ALL)
    assert [each.name for each in at(UNITS).iterdir()] == [PROXY]
