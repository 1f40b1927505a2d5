"""The runbook: a section for each problem that a node shows, and commands that exist."""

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
from flightmode.operations.runbook_lookup import INDEX, expand_links, read_runbook_page
from tests.house.reference import known_errors

RUNBOOK = Path(__file__).parents[2] / "docs" / "runbook"
PAGES = sorted(RUNBOOK.glob("*.md"))
ALL_COMMANDS = typer.main.get_command(app)
COMMAND = re.compile(r"(?:^|`|sudo )(flightmode (?:'[^'`\n]*'|[^`\n|;#])+)", re.MULTILINE)
NAMES_IN_RELEASES = """
    backups-destroyed certificates-and-domains clients-cant-write close-the-api disk-filling-up entry-preflight
    etcd-from-a-backup etcd-lost-two-members everything-is-gone first-aid forced-failover i-deleted-something
    muted-phones node-stays-away protect-the-backups shield-the-secrets storage-is-gone tokens two-machines-gone
    wait-for-the-witness
"""

TOLD = [kind for kind in known_errors() if kind.__base__ in (NodeProblem, NodeWarning, Shortfall)]
"""Every problem that `flightmode status` can show for a node or for the cluster."""


def list_codes(text: str) -> list[str]:
    return re.findall(r"^## (FM\d+)$", text, re.MULTILINE)


HOMES = [(code, path) for path in PAGES for code in list_codes(path.read_text())]
"""Each code that has a section, with its page."""


@pytest.mark.parametrize("kind", TOLD, ids=lambda kind: kind.code)
def test_each_problem_has_a_section(kind: type[FlightmodeError]) -> None:
    assert kind.code in dict(HOMES)


def test_each_section_is_the_only_one_of_a_known_code() -> None:
    codes = [code for code, _ in HOMES]
    assert len(codes) == len(set(codes))
    assert set(codes) <= {kind.code for kind in known_errors()}


@pytest.mark.parametrize("code", dict(HOMES))
def test_a_code_is_explained_alone_with_its_meaning_and_its_impact(code: str) -> None:
    text = read_runbook_page(code)
    assert list_codes(text) == [code]
    assert f"## {code}\n\n**" in text
    assert re.search(r"[Cc]ustomers notice", text)


@pytest.mark.parametrize("path", [path for path in PAGES if path.stem != INDEX], ids=lambda path: path.stem)
def test_the_index_lists_each_page_with_its_codes(path: Path) -> None:
    lines = [line for line in read_runbook_page(INDEX).splitlines() if f"]({path.name})" in line]
    assert list_codes(path.read_text()) in [re.findall(r"FM\d+", line) for line in lines]


def test_a_code_comes_with_the_shared_text_of_its_page() -> None:
    text = read_runbook_page("FM665")
    assert text.startswith("# A disk is filling up\n")
    assert "Never delete anything in `pg_wal`" in text


@pytest.mark.parametrize("name", NAMES_IN_RELEASES.split())
def test_a_page_keeps_the_name_that_released_versions_print(name: str) -> None:
    assert read_runbook_page(name) == (RUNBOOK / f"{name}.md").read_text()


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.stem)
def test_each_command_of_a_page_exists_with_its_options(path: Path) -> None:
    for line in COMMAND.findall(path.read_text()):
        command: Any = ALL_COMMANDS
        words = shlex.split(line)[1:]
        while words and words[0] in getattr(command, "commands", {}):
            command = command.commands[words.pop(0)]
        assert not hasattr(command, "commands") or not words, line
        known = {option for each in command.params for option in each.opts}
        own_words = words[: words.index("--")] if "--" in words else words
        assert {word for word in own_words if word.startswith("--")} <= known, line


@pytest.mark.parametrize("path", PAGES, ids=lambda path: path.stem)
def test_in_a_terminal_each_link_says_where_it_leads(path: Path) -> None:
    text = expand_links(path.read_text())
    assert "](" not in text
    for name in re.findall(r"`flightmode explain ([a-z][\w-]+)`", text):
        assert read_runbook_page(name) == (RUNBOOK / f"{name}.md").read_text()


@pytest.mark.slow
def test_each_code_is_explained_by_a_program_that_has_just_started() -> None:
    """It needs a new process: in this one, other tests have imported all modules with errors."""
    codes = [error.code for error in known_errors()]
    program = "import sys; from flightmode.operations.runbook_lookup import read_runbook_page; "
    program += "[read_runbook_page(code) for code in sys.argv[1:]]"
    assert "FM654" in codes
    subprocess.run([sys.executable, "-c", program, *codes], check=True)


def test_a_page_is_found_as_people_type_its_name() -> None:
    assert read_runbook_page("fm602") == read_runbook_page("FM602")
    assert read_runbook_page("Tokens") == (RUNBOOK / "tokens.md").read_text()
    assert read_runbook_page("FM102").startswith("# FM102\n")
    with pytest.raises(RequestWrong, match="FM602"):
        read_runbook_page("FM9")
