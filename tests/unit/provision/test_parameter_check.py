"""Settings that PostgreSQL would reject are found before flightmode.toml is written."""

import os
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.provision.checks.postgres_settings_check import (
    dry_run_command,
    encode_dry_run_input,
    find_rejected_settings,
)
from flightmode.provision.desired.desired_state import TOML
from flightmode.provision.plan import plan_host_steps
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import BARE, NOW_S, RELEASE, TEXT, done, want

BIN = Path("/usr/lib/postgresql/15/bin/postgres")
STEP = "check that PostgreSQL accepts the settings in flightmode.toml"


def with_parameters(lines: str) -> str:
    return f"{TEXT}\n[postgres.parameters]\n{lines}\n"


def test_a_first_flightmode_toml_is_judged_once_postgres_is_there_and_before_it_is_written() -> None:
    config = parse_config(with_parameters('work_mem = "7MB"'), name="it")
    told = [step.title for step in plan_host_steps(config, want("ams", config), BARE, RELEASE, NOW_S).steps]
    (installed,) = [n for n, title in enumerate(told) if "postgresql-15" in title and "inst" in title]
    assert installed < told.index(STEP) < told.index(f"write {TOML}")
    for name in ("wit", "web"):
        steps = plan_host_steps(config, want(name, config), BARE, RELEASE, NOW_S).steps
        assert STEP not in [step.title for step in steps]


def test_without_settings_or_a_change_there_is_nothing_to_judge() -> None:
    untuned = parse_config(f"{TEXT}\n[postgres]\ntune = false\n", name="it")
    steps = plan_host_steps(untuned, want("ams", untuned), BARE, RELEASE, NOW_S).steps
    assert STEP not in [step.title for step in steps]
    config = parse_config(with_parameters('work_mem = "7MB"'), name="it")
    host = want("ams", config)
    facts = done(host)
    assert plan_host_steps(config, host, facts, RELEASE, NOW_S).steps == ()
    edited = replace(facts, held={p: h for p, h in facts.held.items() if p != TOML})
    first, *_ = plan_host_steps(config, host, edited, RELEASE, NOW_S).steps
    assert first.title == STEP


@pytest.mark.slow
@pytest.mark.skipif(not BIN.exists() or os.geteuid() != 0, reason="PostgreSQL 15 and root")
@pytest.mark.parametrize(
    ("lines", "word"),
    [
        ('work_mem = "7MB"\nautovacuum = true\n"some.name" = "it\'s"', ""),
        ('work_mems = "7MB"', 'unrecognized configuration parameter "work_mems"'),
        ('work_mem = "7XB"', 'invalid value for parameter "work_mem": "7XB"'),
        ("max_connections = 0.5", "max_connections"),
    ],
)
def test_postgres_itself_says_which_setting_is_wrong(lines: str, word: str, tmp_path: Path) -> None:
    config = parse_config(with_parameters(lines), name="it")
    assert shutil.which("runuser")
    tmp_path.chmod(0o777)
    for parent in (tmp_path.parent, tmp_path.parent.parent):
        parent.chmod(parent.stat().st_mode | 0o011)
    ran = subprocess.run(
        ["sh", "-c", dry_run_command(config)],
        input=encode_dry_run_input(config, "/nowhere").decode(),
        capture_output=True,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    assert (ran.returncode != 0) is bool(word), ran.stderr
    assert (word in ran.stderr) if word else (ran.stderr == "")
    assert all(line.startswith("[postgres.parameters]: ") for line in ran.stderr.splitlines())
    assert list(tmp_path.iterdir()) == []


class Host:
    """A host whose PostgreSQL rejects the settings."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        self.asked.append(command)
        return RemoteCommandResult(1, "", "[postgres.parameters]: huge_pages: none are there\n")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError("nothing is changed")

    async def close(self) -> None:
        """There is no connection to close."""


async def test_a_host_with_postgres_is_asked_before_anything_is_planned() -> None:
    config = parse_config(with_parameters('huge_pages = "on"'), name="it")
    host, wanted = Host(), want("ams", config)
    facts = done(wanted)
    assert await find_rejected_settings(config, wanted, facts, host) == [], "it has this file already"
    edited = replace(facts, held={p: h for p, h in facts.held.items() if p != TOML})
    told = await find_rejected_settings(config, wanted, edited, host)
    assert told == ["[postgres.parameters]: huge_pages: none are there"]
    bare = replace(edited, packages=frozenset())
    assert await find_rejected_settings(config, wanted, bare, host) == []
    without_python = replace(edited, packages=edited.packages - {"python3"})
    assert await find_rejected_settings(config, wanted, without_python, host) == []
    assert host.asked == [dry_run_command(config)]
