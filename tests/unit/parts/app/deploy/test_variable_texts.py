"""Tests that `flightmode env` writes each value exactly, and keeps the layout of both files."""

import tomllib
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.text.environment_edit import edit_environment, set_secrets_file
from flightmode.parts.app.deploy.variables.secrets_text import edit_secrets_text
from flightmode.parts.app.machines.provision.environment import read_app_secrets
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY

CONFIG = parse_config(f'{WITH_ENTRY}secrets_file = "app.env"\n')
VALUES = ["a=b==", "it's", 'say "hi"', "$HOME", "${A}", "$${A:-b}", "${A:?x}", "a #b", "#", " x ", "\\n\\", "é€😀", ""]


@pytest.mark.parametrize("value", [*VALUES, "-----BEGIN\nkey\r\n-----END\n", "\t\x85\u2028"])
@pytest.mark.parametrize(
    "text", ["A=1", 'A=1\nB="old\n#lines" # why\n', "A=1\nB= # why", "A=1\nB='x'# why", "B=1\nA=1\nB=2\n"]
)
def test_the_application_gets_a_secret_as_it_was_given(text: str, value: str) -> None:
    edited = edit_secrets_text(text, {"B": value})
    assert read_app_secrets(CONFIG, Path(), text=edited) == {"A": "1", "B": value}
    assert edited.count("# why") == text.count("# why")
    assert edit_secrets_text(edited, {"B": value}) == edited


def test_the_secrets_file_keeps_its_layout_and_no_part_of_an_old_value() -> None:
    text = "# Mail\nexport A = 'old #1'  # rotate yearly\n\n# Shop\n\nB=two\nC=${A}\n# D=\n"
    edited = edit_secrets_text(text, {"A": "new", "B": None, "D": "4", "E": None})
    assert edited == "# Mail\nexport A = new  # rotate yearly\n\n# Shop\n\nC=${A}\n# D=\nD=4\n"


def test_the_toml_keeps_its_layout() -> None:
    text = '[app.environment]\nA = "1"  # first\nB = "2"\n\n# The web entry\n[entry]\n'
    edited = edit_environment(text, {"A": "one", "B": None, "C": "3", "D": None})
    assert edited == '[app.environment]\nA = "one"  # first\nC = "3"\n\n# The web entry\n[entry]\n'


@pytest.mark.parametrize(
    "text",
    [
        '[app]\ncommand = "x"',
        '[app]\nenvironment = { A = "1" }\n[entry]\n',
        '[app]\nenvironment.A = "1"\n[entry]\n',
        'app.command = "x"\n[entry]\n',
        '[app]\n[entry]\n[app.workers]\n[cache]\n[app.environment]\nA = """\\\n  1"""\n',
    ],
)
def test_each_spelling_of_the_table_is_edited(text: str) -> None:
    changes = {f"V{number}": value for number, value in enumerate(VALUES)}
    edited = set_secrets_file(edit_environment(text, {**changes, "A": None}), "app.env")
    app = tomllib.loads(edited)["app"]
    assert (app["environment"], app["secrets_file"]) == (changes, "app.env")
