"""Checks the literals of shell commands for what `sh` can't see when it renders them."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode.program_files import PLACEHOLDER

PRODUCT = Path(__file__).parents[2] / "flightmode"
VALUE = "\0"
"""Stands for a placeholder whose value gets quoted."""
_SH_CALL = re.compile(r"\bsh\(")
_HERE_DOCUMENT = re.compile(r"(?<!<)<<-? *['\"]?(\w+)['\"]?.*\n((?s:.*?))(?:^\t*\1$|\Z)", re.MULTILINE)
_TOKEN = re.compile(r"\$\(|.", re.DOTALL)
_CLOSERS = {"'": "'", '"': '"', "`": "`", "#": "\n", "$(": ")", "(": ")", "\\": ""}


def has_misplaced_value(script: str) -> bool:
    """Whether a value stands in quotes, a comment or a here-document, or after a backslash or a `$`."""
    if f"${VALUE}" in script or any(VALUE in document[2] for document in _HERE_DOCUMENT.finditer(script)):
        return True
    script = _HERE_DOCUMENT.sub(lambda document: document[0].partition("\n")[0], script)
    opened = ["("]
    for match in _TOKEN.finditer(script):
        token = match[0]
        inside = opened[-1]
        is_code = inside in ("(", "$(")
        if token == VALUE and not is_code:
            return True
        if inside == "\\" or (token == _CLOSERS[inside] and len(opened) > 1):
            opened.pop()
        elif is_code and token in _CLOSERS:
            # In `$#` and `${name#prefix}` it begins no comment.
            if token != "#" or match.start() == 0 or script[match.start() - 1] in " \t\n;":
                opened.append(token)
        elif inside == '"' and token in ("\\", "$(", "`"):
            opened.append(token)
    return False


def outline_template(template: ast.TemplateStr) -> str:
    pieces = []
    for part in template.values:
        match part:
            case ast.Constant(value=str(text)):
                pieces.append(text)
            case ast.Interpolation(format_spec=ast.JoinedStr(values=[ast.Constant(value="raw")])):
                pieces.append("code")
            case _:
                pieces.append(VALUE)
    return "".join(pieces)


def list_misplaced_values(source: str) -> Iterator[int]:
    """Yield line numbers.  In a module that calls `sh`, each template counts, unless another function gets it."""
    nodes = list(ast.walk(ast.parse(source)))
    other_calls = (node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) != "sh")
    not_shell = {argument for call in other_calls for argument in call.args}
    for node in nodes:
        if isinstance(node, ast.TemplateStr) and node not in not_shell and has_misplaced_value(outline_template(node)):
            yield node.lineno


@pytest.fixture(scope="module")
def sources() -> dict[Path, str]:
    return {path: path.read_text() for path in PRODUCT.rglob("*.py")}


def test_no_value_of_a_template_stands_where_quoting_fails(sources: dict[Path, str]) -> None:
    callers = {path: source for path, source in sources.items() if _SH_CALL.search(source)}
    places = [f"{path}:{line}" for path, source in callers.items() for line in list_misplaced_values(source)]
    assert places == [], "close the quotes before the placeholder"


def test_no_value_of_a_program_file_stands_where_quoting_fails() -> None:
    def outline(path: Path) -> str:
        script = re.sub(r"(?m)^ *##.*\n", "", path.read_text())
        return PLACEHOLDER.sub(lambda placeholder: "code" if ":" in placeholder[1] else VALUE, script)

    assert [path for path in PRODUCT.rglob("*.sh") if has_misplaced_value(outline(path))] == []


@pytest.mark.parametrize(
    "command",
    [
        "echo '{x}'",
        'echo "a $(b) {x}"',
        'echo "a \\" {x}"',
        "echo `cat {x}`",
        "echo \\{x}",
        "echo ${x}",
        "true # {x}",
        "cat <<END\n{x}\nEND",
    ],
)
def test_a_misplaced_value_is_found(command: str) -> None:
    assert list(list_misplaced_values(f"sh(t{command!r})")) == [1]
    assert not list(list_misplaced_values(f"sh(t{command.replace('{x}', '{x:raw}')!r})"))


@pytest.mark.parametrize(
    "command",
    ["echo '\"' {x}", 'echo "$(cat {x})"', "echo \\' $# {x}", "# it's\necho {x}", "cat <<END {x}\nit's\nEND\nls {x}"],
)
def test_a_value_outside_quotes_passes(command: str) -> None:
    assert not list(list_misplaced_values(f"sh(t{command!r})"))


def list_quoting_in_f_strings(source: str) -> Iterator[int]:
    """Yield the numbers of the lines on which an f-string calls `shlex.quote` or `shlex.join`."""
    nodes = list(ast.walk(ast.parse(source)))
    imports = (node for node in nodes if isinstance(node, ast.ImportFrom) and node.module == "shlex")
    imported = {alias.name for node in imports for alias in node.names}
    names = {"shlex.quote", "shlex.join", *(imported & {"quote", "join"})}
    for field in (node for node in nodes if isinstance(node, ast.FormattedValue)):
        if any(isinstance(node, ast.Name | ast.Attribute) and ast.unparse(node) in names for node in ast.walk(field)):
            yield field.lineno


def runs_on_older_python(path: Path) -> bool:
    """Whether it is in one of ruff's per-file targets that use shlex.  Those can't have template strings."""
    return path.is_relative_to(PRODUCT / "parts/app/release/check/probe") or path.name == "run_image.py"


def test_no_f_string_quotes_for_the_shell(sources: dict[Path, str]) -> None:
    """Such a string quotes only the values that its author has thought of."""
    users = {path: source for path, source in sources.items() if "shlex" in source and not runs_on_older_python(path)}
    places = [f"{path}:{line}" for path, source in users.items() for line in list_quoting_in_f_strings(source)]
    assert places == [], 'write sh(t"...")'


def test_quoting_in_an_f_string_is_found() -> None:
    assert list(list_quoting_in_f_strings('from shlex import quote\nf"rm {quote(a)}"\nf"{shlex.join(b)}"')) == [2, 3]
    assert not list(list_quoting_in_f_strings('from urllib.parse import quote\nf"/{quote(a)}"'))
