"""The runbook: a page for each problem that a node shows, and commands that exist."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import typer

from flightmode.cli.main import app
from flightmode.errors import FlightmodeError, NodeProblem, NodeWarning, RequestWrong
from flightmode.health.finding_codes import Shortfall
from flightmode.operations.runbook_lookup import expand_links, read_runbook_page
from tests.house.reference import known_errors

RUNBOOK = Path(__file__).parents[2] / "docs" / "runbook"
PAGES = sorted(RUNBOOK.glob("*.md"))
ALL_COMMANDS = typer.main.get_command(app)
COMMAND = re.compile(r"(?:^|`|sudo )(flightmode [^`\n|;#]+)", re.MULTILINE)


TOLD = [kind for kind in known_errors() if kind.__base__ in (NodeProblem, NodeWarning, Shortfall)]
"""Every problem that `flightmode status` can show for a node or for the cluster."""


@pytest.mark.parametrize("kind", TOLD, ids=lambda kind: kind.code)
def test_each_problem_has_its_page_and_a_line_in_the_index(kind: type[FlightmodeError]) -> None:
    text = (RUNBOOK / f"{kind.code}.md").read_text()
    assert text.startswith(f"# {kind.code}: ")
    assert "Your customers notice" in text
    assert f"[{kind.code}]({kind.code}.md)" in (RUNBOOK / "README.md").read_text()


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.stem)
def test_each_command_of_a_page_exists_with_its_options(path: Path) -> None:
    for line in COMMAND.findall(path.read_text()):
        command: Any = ALL_COMMANDS
        words = shlex.split(line)[1:]
        while words and words[0] in getattr(command, "commands", {}):
            command = command.commands[words.pop(0)]
        assert not hasattr(command, "commands") or not words, line
        known = {option for each in command.params for option in each.opts}
        assert {word for word in words if word.startswith("--")} <= known, line


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.stem)
def test_in_a_terminal_each_link_says_where_it_leads(path: Path) -> None:
    text = expand_links(path.read_text())
    assert "](" not in text
    for name in re.findall(r"`flightmode explain ([a-z][\w-]+)`", text):
        assert read_runbook_page(name) == (RUNBOOK / f"{name}.md").read_text()


def test_each_code_is_explained_by_a_program_that_has_just_started() -> None:
    """It needs a new process: in this one, other tests have imported all modules with errors."""
    codes = [error.code for error in known_errors()]
    program = "import sys; from flightmode.operations.runbook_lookup import read_runbook_page; "
    program += "[read_runbook_page(code) for code in sys.argv[1:]]"
    assert "FM654" in codes
    subprocess.run([sys.executable, "-c", program, *codes], check=True)


def test_a_page_is_found_as_people_type_its_name() -> None:
    assert read_runbook_page("fm602") == read_runbook_page("FM602") == (RUNBOOK / "FM602.md").read_text()
    assert read_runbook_page("FM102").startswith("# FM102\n")
    with pytest.raises(RequestWrong, match="FM602"):
        read_runbook_page("FM9")
