"""`--help` prints each help text whole, although Typer reads it as Rich's markup."""

from collections.abc import Iterator
from typing import Any

import pytest
import typer
from rich.text import Text
from typer import rich_utils
from typer.testing import CliRunner

from flightmode.cli.main import app

WIDE = 2000
"""So many columns that no text is wrapped."""


def walk_commands(command: Any, words: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    yield words, command
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from walk_commands(subcommand, (*words, name))


def print_help(*words: str) -> str:
    """Return the help on one line, without colours."""
    result = CliRunner().invoke(app, [*words, "--help"])
    assert result.exit_code == 0, result.output
    return " ".join(Text.from_ansi(result.output).plain.split())


@pytest.fixture(autouse=True)
def wide_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rich_utils, "MAX_WIDTH", WIDE)


def test_the_help_names_a_table_of_the_settings() -> None:
    assert "Deploy to the site of [app.staging], against" in print_help("deploy")


@pytest.mark.slow
def test_every_command_prints_its_help_texts_whole() -> None:
    commands = dict(walk_commands(typer.main.get_command(app)))
    assert {(), ("deploy",), ("node", "replace")} <= commands.keys()
    for words, command in commands.items():
        printed = print_help(*words)
        texts = [command.help, command.epilog, *(option.help for option in command.params if not option.hidden)]
        written = [" ".join(text.replace(r"\[", "[").split()) for text in texts if text]
        assert [text for text in written if text not in printed] == [], words
        assert r"\[" not in printed, words
