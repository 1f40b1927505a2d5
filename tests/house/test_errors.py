"""Checks that every error has a unique code, an exit status, and a command as its hint."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode import errors
from flightmode.errors import FlightmodeError
from tests.house.reference import known_errors
from tests.house.typable import SOMETHING, is_a_command

ROOT = Path(__file__).parents[2]

BRANCHES = {
    "StoreError": "FM1",
    "PostgresError": "FM2",
    "FenceError": "FM3",
    "ConfigError": "FM4",
    "InterfaceError": "FM5",
    "AgentError": "FM6",
    "ProxyError": "FM7",
    "EntryError": "FM7",
    "JobError": "FM7",
    "ProvisionError": "FM8",
    "ArchiveError": "FM9",
    "NotifyError": "FM9",
}
OUTSIDE_THEIR_RANGE = {"FM616", "FM628", "FM890", "FM891", "FM892"}
"""These were released with a number of another branch, and a code never changes."""


def every() -> list[type[FlightmodeError]]:
    found = [one for one in vars(errors).values() if isinstance(one, type)]
    # A pure base class is never raised, and needs no code of its own.
    return [
        one
        for one in found
        if issubclass(one, FlightmodeError)
        and one is not FlightmodeError
        and ("code" in vars(one) or not one.__subclasses__())
    ]


def test_no_two_errors_share_a_code() -> None:
    codes = [error.code for error in every()]
    assert sorted(codes) == sorted(set(codes))


@pytest.mark.parametrize("error", every(), ids=lambda error: error.__name__)
def test_an_error_has_a_code_of_its_branch_and_a_command_as_its_hint(
    error: type[FlightmodeError],
) -> None:
    (branch,) = [base.__name__ for base in error.__mro__ if base.__name__ in BRANCHES]
    assert re.fullmatch(BRANCHES[branch] + r"\d\d", error.code) or error.code in OUTSIDE_THEIR_RANGE
    assert "code" in vars(error)
    assert error.__doc__
    # The status comes from sysexits.h, or is 1 for a valid request that failed or was refused.
    assert error.exit_status == 1 or 64 <= error.exit_status <= 78
    assert is_a_command(error.hint), error.hint


@pytest.mark.parametrize("error", known_errors(), ids=lambda error: error.__name__)
def test_an_error_of_any_package_has_a_command_as_its_hint(error: type[FlightmodeError]) -> None:
    assert is_a_command(error.hint), error.hint


def literal(value: ast.expr | None) -> str | None:
    """Return the text of a string literal, an f-string or a template of `sh`, or None for any other expression."""
    match value:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts) | ast.Call(func=ast.Name(id="sh"), args=[ast.TemplateStr(values=parts)]):
            return "".join(literal(part) or SOMETHING for part in parts)
        case _:
            return None


def hints(tree: ast.AST) -> Iterator[ast.expr | None]:
    """Yield the value of each `hint=…` and `hint = …`, and the remedy of each `Finding`."""
    for node in ast.walk(tree):
        match node:
            case ast.keyword(arg="hint", value=value):
                yield value
            case ast.Assign(targets=[ast.Name(id="hint")], value=value):
                yield value
            case ast.Call(func=ast.Name(id="Finding"), args=[_, _, _, hint, *_]):
                yield hint


def hints_in(path: Path) -> list[tuple[int, str]]:
    source = path.read_text()
    if "hint" not in source and "Finding" not in source:
        return []
    found = ((each, literal(each)) for each in hints(ast.parse(source)))
    return [(each.lineno, text) for each, text in found if each is not None and text is not None]


@pytest.mark.slow
def test_every_hint_that_stands_in_the_sources_is_a_command() -> None:
    sources = sorted((ROOT / "flightmode").rglob("*.py"))
    told = [(path, line, text) for path in sources for line, text in hints_in(path)]
    assert len(told) > 100
    wrong = [f"{path.relative_to(ROOT)}:{line}: {text}" for path, line, text in told if not is_a_command(text)]
    assert wrong == []


@pytest.mark.parametrize(
    "hint", ["GET /", "chmod 600 FILE", "flightmode swim", "flightmode why   (again)", "look at it"]
)
def test_what_cannot_be_typed_is_no_command(hint: str) -> None:
    assert not is_a_command(hint)
