"""Plain English where a person reads: help texts, errors, settings, and the README."""

import ast
import re
from pathlib import Path

import pytest

from tests.house.reference import pages

README = Path(__file__).parents[2] / "README.md"

PATTERNS = {
    "a clause that begins with `who` and has no noun": re.compile(
        r"(?:^|[.;:|] )[Ww]ho(?:ever)? (?!gets alerts)[a-z]+s? [^?|]*?[.|]"
    ),
    "`so long` or `so many` in front": re.compile(
        r"(?:^|[.;:|…] )(?:[Aa]nd )?[Ss]o (?:long|many|often)\b"
    ),
    "a private word where the field has one": re.compile(
        r"\b(?:is|are|be|was) whole\b|\banew\b|\bmended\b|\bcomes? anew\b"
    ),
    "a phrase that has a plain verb": re.compile(
        r"\bput right\b|\bbe said again\b|\bis heard of\b|\bnot looked at\b|\belse than\b"
    ),
    "a sentence that needs a noun": re.compile(r"\bis told of\b|\bgoes by (?:it|them|the)\b"),
}
PLANTED = (
    "Who leads goes on, nobody else of that name does.",
    "Whoever asks waits.",
    "So long a standby streams before commits wait for it.",
    "And so many from one address; 0: no limit.",
    "It ends well only when the cluster is whole.",
    "The machine comes anew.",
    "Everybody goes by it.",
    "Nothing is heard of the primary.",
    "Something has to be put right first.",
)
STORED = {"leading: promote anew", ".anew", "*.anew"}
"""The name of a rule in journals, and a file suffix: older releases wrote them, so they stay."""


def found_in(text: str) -> list[str]:
    """Each line that reads badly, with the reason."""
    return [
        f"{reason}: {line.strip()[:160]}"
        for line in text.splitlines()
        for reason, pattern in PATTERNS.items()
        if pattern.search(line)
    ]


@pytest.mark.parametrize("sentence", PLANTED)
def test_a_planted_sentence_is_found(sentence: str) -> None:
    assert found_in(sentence)


@pytest.mark.parametrize("name", sorted(pages()))
def test_texts_of_the_program_are_plain(name: str) -> None:
    assert found_in(pages()[name]) == []


def messages_in(source: str) -> str:
    """Every string of a module, one a line, except its docstrings."""
    tree = ast.parse(source)
    docstrings = {each.value for each in ast.walk(tree) if isinstance(each, ast.Expr)}
    constants = (each for each in ast.walk(tree) if isinstance(each, ast.Constant))
    texts = (each.value for each in constants if each not in docstrings)
    return "\n".join(text for text in texts if isinstance(text, str) and text not in STORED)


def test_a_planted_message_is_found() -> None:
    assert found_in(messages_in('raise Lost(f"nothing is heard of {name}")'))


def test_errors_and_log_lines_are_plain() -> None:
    """The reference pages hold only the help texts, and one sentence for each error code."""
    sources = sorted((README.parent / "flightmode").rglob("*.py"))
    found = {str(path): found_in(messages_in(path.read_text())) for path in sources}
    assert sources
    assert {name: lines for name, lines in found.items() if lines} == {}


def test_no_help_text_has_a_word_in_brackets() -> None:
    """A terminal would take it for a colour, and leave it out."""
    assert re.findall(r"\[[a-z_]+\](?!\()", pages()["cli.md"]) == []


def test_no_comment_begins_with_so_long() -> None:
    """`How long` says the same, and needs to be read once."""
    upside_down = re.compile(r'(?:"""|# )So (?:long|many|often|much|far)\b')
    assert upside_down.search("# So many are kept.")
    sources = (README.parent / "flightmode").rglob("*.py")
    assert [str(path) for path in sources if upside_down.search(path.read_text())] == []


def test_the_readme_is_plain() -> None:
    assert found_in(README.read_text()) == []


def test_few_words_have_a_meaning_of_their_own() -> None:
    """Where there are more, some of them stand in the place of the field's."""
    own = re.findall(r"^- \*\*", (README.parent / "docs/words.md").read_text(), re.MULTILINE)
    assert 0 < len(own) <= 25
