"""Expands `${NAME}` and `${NAME:-default}` in a secrets file, with python-dotenv's own rules.  Pure.

`dotenv_values` would also look in this computer's environment, and would make an unknown variable empty.
"""

import re
from collections.abc import Container, Mapping
from typing import Final

from dotenv.variables import Literal, Variable, parse_variables

_LITERAL_OPENING: Final = "${:-$}{"
"""python-dotenv has no escape for `${`.  This is a variable without a name, whose default is `$`."""
_SHELL_FORM: Final = re.compile(r"\$\{\w+:[?+=][^}]*\}")
"""Forms of shells and Compose, which python-dotenv leaves as text."""
_ESCAPE_ADVICE: Final = f"If the value itself contains ${{, write {_LITERAL_OPENING} for it"


def expand_references(value: str, earlier: Mapping[str, str]) -> str:
    """Return the value that the application gets.  `earlier` has the variables of the lines above."""
    return "".join(atom.resolve(earlier) for atom in parse_variables(value))


def has_references(value: str) -> bool:
    """Whether the application gets another text than this one."""
    return any(isinstance(atom, Variable) for atom in parse_variables(value))


def escape_references(value: str) -> str:
    """Return the text that expands to this value."""
    return value.replace("${", _LITERAL_OPENING)


def find_reference_problem(value: str, earlier: Container[str], set_elsewhere: Container[str]) -> str:
    """Say why the value would not become what its writer meant, or nothing.

    The text never has the variable's name, which may be a part of a password.
    """
    unknown_form = f"has a form of ${{...}} other than ${{NAME}} and ${{NAME:-default}}. {_ESCAPE_ADVICE}"
    for atom in parse_variables(value):
        if isinstance(atom, Literal) and _SHELL_FORM.search(atom.value):
            return unknown_form
        if not isinstance(atom, Variable):
            continue
        if "${" in (atom.default or ""):
            return unknown_form
        if atom.name in earlier:
            continue
        if atom.name in set_elsewhere:
            return (
                "uses a variable that Flightmode or [app.environment] sets, and this file sees only its own. "
                "Write the value out, or move the line to [app.environment], which has placeholders like {database.url}"
            )
        if atom.default is None:
            return f"uses a variable that no line above it sets. Set that variable there. {_ESCAPE_ADVICE}"
    return ""
