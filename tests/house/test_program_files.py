"""Checks that long programs are in files, and that each file fits the call that renders it."""

import ast
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode.program_files import PLACEHOLDER, render_program

ROOT = Path(__file__).parents[2]
PRODUCT = ROOT / "flightmode"
MOST_LINES = 8
_PROGRAM = re.compile(
    r"\$\((?!\?)|; then\b|; do\b|>/dev/null|>&2|^set -e|^#!/|^(import|from \S+ import) \w|^use strict|redis\.call\(",
    re.MULTILINE,
)
_TRIPLE_QUOTED = re.compile(r"""(^ *)?(\"{3}|'{3})(.*?)\2""", re.MULTILINE | re.DOTALL)
"""A docstring begins its line.  Parsing every module would take seconds."""


@pytest.fixture(scope="module")
def sources() -> dict[Path, str]:
    return {path: path.read_text() for path in PRODUCT.rglob("*.py")}


def list_long_programs(source: str) -> Iterator[str]:
    for found in _TRIPLE_QUOTED.finditer(source):
        lines = found[3].strip().splitlines()
        is_docstring = found[1] is not None and source[found.end() :].startswith("\n")
        if len(lines) > MOST_LINES and not is_docstring and "[Service]" not in lines and _PROGRAM.search(found[3]):
            yield lines[0]


def test_no_long_program_is_in_a_string(sources: dict[Path, str]) -> None:
    # A machine gets this module as one file.
    alone = PRODUCT / "parts/app/machines/run_image.py"
    others = {path: source for path, source in sources.items() if path != alone}
    found = [f"{path}: {line}" for path, source in others.items() for line in list_long_programs(source)]
    assert found == [], "move each into a file, as CONTRIBUTING.md describes"


@pytest.mark.parametrize("line", ["now=$(date)\n", "import sys\n"])
def test_a_long_program_is_found(line: str) -> None:
    assert list(list_long_programs(f'A = f"""{line * (MOST_LINES + 1)}"""\n'))
    assert not list(list_long_programs(f'A = f"""{line * MOST_LINES}"""\n"""{line * 20}"""\n'))


def test_each_file_is_packaged_and_gets_exactly_its_values(sources: dict[Path, str]) -> None:
    used = {PRODUCT / "parts/entry/floating/bird.sh"}
    for path, source in sources.items():
        for node in ast.walk(ast.parse(source)) if "render_program(" in source else ():
            match node:
                case ast.Call(func=ast.Name(id="render_program"), args=[_, name], keywords=values):
                    file = path.with_name(ast.literal_eval(name))
                    wanted = {re.split("[.:]", name)[0] for name in PLACEHOLDER.findall(file.read_text())}
                    assert {each.arg for each in values} == wanted, file
                    used.add(file)
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["package-data"]["flightmode"]
    assert used == {path for pattern in patterns if pattern.endswith((".sh", ".lua")) for path in PRODUCT.glob(pattern)}


def test_a_value_is_quoted_unless_the_file_says_raw(tmp_path: Path) -> None:
    (tmp_path / "a.sh").write_text('@code:raw@ @code@ @words@ "@size:d@ MB"')
    rendered = render_program(str(tmp_path / "a.py"), "a.sh", code="ls -l", words=["a b", "c"], size=3)
    assert rendered == "ls -l 'ls -l' 'a b' c \"3 MB\""
    with pytest.raises(TypeError, match="size"):
        render_program(str(tmp_path / "a.py"), "a.sh", code="ls", words=[], size="$(date)")


def test_raw_code_arrives_as_it_is_and_a_note_does_not(tmp_path: Path) -> None:
    (tmp_path / "a.sh").write_text('## A note.\n# Sent.\necho @word:raw@@path.name@ "$@" ${1##*/} pg@$v\n')
    rendered = render_program(str(tmp_path / "a.py"), "a.sh", word="@path@\\1\n## x\n", path=Path("/b"))
    assert rendered == '# Sent.\necho @path@\\1\n## x\nb "$@" ${1##*/} pg@$v'
    with pytest.raises(AttributeError, match="word"):
        render_program(str(tmp_path / "a.py"), "a.sh")
