"""Checks the literals of shell commands for what `sh` can't see when it renders them."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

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
