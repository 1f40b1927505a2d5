"""Each command is imported only when it is needed, and all of them can be loaded."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer

from flightmode.cli.main import app
from flightmode.cli.verbs import VERBS
from tests.unit.commands import flightmode


@pytest.mark.parametrize("name", VERBS)
def test_a_verb_is_called_by_the_name_that_it_is_found_by(name: str) -> None:
    assert VERBS[name].load_command().name == name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("verb", "not_needed"),
    [
        # `agent` is in the same module, and a restarted agent must load before its lease ends.
        ("fence", ("asyncssh", "aiohttp", "psycopg")),
        ("deploy", ("aiohttp", "psycopg", "structlog")),
        # A person waits for `status`, so it must load quickly.
        (
            "status",
            (
                *("aiohttp", "apprise", "asyncssh", "cryptography", "psycopg", "psutil"),
                *("tomlkit", "uvicorn", "flightmode.config"),
                *("flightmode.agent", "flightmode.api", "flightmode.demo", "flightmode.provision"),
            ),
        ),
    ],
)
def test_a_verb_imports_only_what_it_needs(verb: str, not_needed: tuple[str, ...]) -> None:
    asked = (
        f"import sys; from flightmode.cli.verbs import VERBS; VERBS[{verb!r}].load_command();"
        f"print(*(name for name in {not_needed!r} if name in sys.modules))"
    )
    loaded = subprocess.run([sys.executable, "-c", asked], capture_output=True, text=True)
    assert (loaded.stdout.strip(), loaded.stderr) == ("", "")


@pytest.mark.slow
def test_each_verb_loads_on_a_python_without_zstd() -> None:
    """pyenv builds such a Python where the library's headers are missing."""
    program = (
        "import sys; sys.modules['_zstd'] = None; from flightmode.cli.verbs import VERBS\n"
        "for verb in VERBS.values(): verb.load_command()"
    )
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (loaded.returncode, loaded.stderr) == (0, "")


def test_the_words_after_status_are_read_without_pydantic(tmp_path: Path) -> None:
    """Typer would import pydantic, which takes longer than the rest of the command."""
    asked = (
        "import sys; from flightmode.cli.main import run\n"
        "try: run(['status', '--config', sys.argv[1]])\n"
        "finally: print('pydantic' in sys.modules)"
    )
    argv = [sys.executable, "-c", asked, str(tmp_path / "flightmode.toml")]
    ran = subprocess.run(argv, capture_output=True, text=True)
    assert "FM401" in ran.stderr
    assert ran.stdout == "False\n"


@pytest.mark.slow
def test_no_part_makes_status_load_pydantic() -> None:
    asked = (
        "import sys; from flightmode.hooks import load_all_hooks\n"
        "from flightmode.operations.status import StatusHooks\n"
        "print(bool(load_all_hooks(StatusHooks)), 'pydantic' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", asked], text=True) == "True False\n"


def test_a_verb_with_a_slip_of_the_finger_is_guessed(capsys: pytest.CaptureFixture[str]) -> None:
    done = flightmode(capsys, "swichover")
    assert done.status == 2
    assert "'switchover'" in done.err


LONG_LIVED = {"agent", "dashboard", "demo", "fence", "proxy", "proxy check", "steward"}
"""The commands that need no `--json`: servers, the proxy's check, and the demo."""


def leaves(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    below = getattr(command, "commands", {})
    if not below:
        yield name, command
    for word, each in below.items():
        yield from leaves(f"{name} {word}".strip(), each)


def test_every_verb_that_answers_answers_programs_too() -> None:
    found = dict(leaves("", typer.main.get_command(app)))
    assert "destroy" in found
    without = {name for name, command in found.items() if not any("--json" in each.opts for each in command.params)}
    # These print in the format of another program.
    foreign = {"psql", "run", "monitoring grafana", "monitoring rules", "monitoring scrape"}
    assert without - LONG_LIVED == foreign


@pytest.mark.slow
def test_the_help_begins_with_eight_verbs_and_hides_older_names(capsys: pytest.CaptureFixture[str]) -> None:
    panels = flightmode(capsys, "--help").out.split("╭─ ")
    verbs = [re.findall(r"^│ (\w[\w-]*) ", panel, re.MULTILINE) for panel in panels[2:]]
    assert verbs[0] == ["init", "provision", "deploy", "status", "logs", "preflight", "restore", "upgrade"]
    assert set(VERBS) - {verb for panel in verbs for verb in panel} == {"replay"}


@pytest.mark.slow
@pytest.mark.parametrize("words", [(), ("switchover",), ("node",), ("node", "replace")])
def test_a_flag_shows_no_type(capsys: pytest.CaptureFixture[str], words: tuple[str, ...]) -> None:
    shown = flightmode(capsys, *words, "--help").out
    assert ("--help" in shown, "bool" in shown.lower()) == (True, False)
