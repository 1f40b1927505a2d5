"""Checks that help texts, errors, settings, comments and the README are in plain English."""

import ast
import re
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from tests.house import comments
from tests.house.reference import pages
from tests.house.shape_setup import ROOT, tracked

README = Path(__file__).parents[2] / "README.md"

PATTERNS = {
    "a clause that begins with `who` and has no noun": re.compile(
        r"(?:^|[.;:|] )[Ww]ho(?:ever)? (?!gets alerts)[a-z]+s? [^?|]*?[.|]"
    ),
    "`so long` or `so many` in front": re.compile(r"(?:^|[.;:|…] )(?:[Aa]nd )?[Ss]o (?:long|many|often|much|far)\b"),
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
COMMENT_PATTERNS = PATTERNS | {
    "it only continues the name: first say what the thing is or does": re.compile(
        r"^(?:Of|Unless|None:) |^The same(?:[,.:;]| (?:of|for|with|without|in|by|about|on)\b)"
        r"|^Also (?:an?|the|one|those|what|every|when|where|while|if|after|of|for|by)\b"
    ),
    "it names only the errors: first say what the function does": re.compile(r"^Raises \w+(?:, \w+)*\.$"),
    "it says only that something speaks: name what is returned": re.compile(
        r"^What (?:it|(?:the|an?|this) \w+) (?:says|said|tells)\."
    ),
    "`whoever`: name the caller, the client or the node": re.compile(r"\b[Ww]hoever\b"),
    "`of before` or `of now`: say previous or current": re.compile(r"(?<!as )\bof (?:before|now)\b"),
    "`so long` or `so many`: name the parameter or the figure": re.compile(
        r"\b(?:[Ff]or|[Aa]fter|[Ww]ithin|[Ii]n|most|least) so (?:long|many|much|often)\b"
        r"(?![^.;:]* that\b| as\b)"
    ),
    "an idiom that has a plain word: report, use, error, start": re.compile(
        r"\btells? of\b|\bgo(?:es)? by (?:it|its|what|the|that|this)\b|\bhas against\b"
        r"|\b(?:its|the|their) begin\b"
    ),
}
"""Comments are held to more patterns, because these riddles were frequent there."""
PLANTED_COMMENTS = (
    "Of one server.",
    "Also when the disk is full.",
    "Unless it is under way.",
    "None: nothing is known.",
    "The same, for a standby.",
    "Raises PostgresError, StoreError.",
    "What the answer says.  What this node remembers beside it is put in by the caller.",
    "It ends with whoever started it.",
    "The settings of before stay.",
    "Writes may stop for so long.",
    "The finding that tells of it.",
    "The agent goes by what the file says.",
    "What PostgreSQL has against its settings.",
    "A probe, with its begin and its end.",
)
PLAIN_COMMENTS = (
    "Return the previous settings, or None.  Raises PostgresError.",
    "The same file is installed on every node.",
    "The lag as of now.",
    "It waits for so long that the permission ends.",
    "A record is named `NAME.anew`.",
)
STORED = {"leading: promote anew", ".anew", "*.anew"}
"""The name of a rule in journals, and a file suffix: older releases wrote them, so they stay."""


def found_in(text: str, patterns: Mapping[str, re.Pattern[str]] = PATTERNS) -> list[str]:
    """Each line that reads badly, with the reason."""
    return [
        f"{reason}: {line.strip()[:160]}"
        for line in text.splitlines()
        for reason, pattern in patterns.items()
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
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {each.value for each in nodes if isinstance(each, ast.Expr)}
    constants = (each for each in nodes if isinstance(each, ast.Constant))
    texts = (each.value for each in constants if each not in docstrings)
    return "\n".join(text for text in texts if isinstance(text, str) and text not in STORED)


def test_a_planted_message_is_found() -> None:
    assert found_in(messages_in('raise Lost(f"nothing is heard of {name}")'))


def test_errors_and_log_lines_are_plain() -> None:
    """The reference pages hold only the help texts, and one sentence for each error code."""
    sources = sorted((README.parent / "flightmode").rglob("*.py"))
    found = {str(path): found_in(messages_in(path.read_text())) for path in sources}
    found |= {str(path): found_in(path.read_text()) for path in (README.parent / "flightmode").rglob("*.sh")}
    assert sources
    assert {name: lines for name, lines in found.items() if lines} == {}


def test_no_help_text_has_a_word_in_brackets() -> None:
    """A terminal would take it for a colour, and leave it out."""
    assert re.findall(r"\[[a-z_]+\](?!\()", pages()["cli.md"]) == []


Reader = Callable[[str], list[comments.Comment]]


def riddles_in(source: str, read: Reader) -> list[str]:
    """List each comment that reads badly, with its line.  Code in backticks is not judged."""
    return [
        f"{comment.line}: {riddle}"
        for comment in read(source)
        for riddle in found_in(re.sub(r"`[^`]*`", "`x`", comment.text), COMMENT_PATTERNS)
    ]


def riddles_in_files(read: Reader, *patterns: str) -> list[str]:
    paths = tracked(*patterns)
    assert paths
    return [f"{path.relative_to(ROOT)}:{riddle}" for path in paths for riddle in riddles_in(path.read_text(), read)]


@pytest.mark.parametrize("sentence", [*PLANTED, *PLANTED_COMMENTS])
def test_a_planted_comment_is_found_wherever_its_line_is_wrapped(sentence: str) -> None:
    for space in re.finditer(" +", sentence):
        one, two = sentence[: space.start()], sentence[space.end() :]
        for source in (
            f'"""{one}\n{two}"""',
            f'class A:\n    def f(self):\n        """{one}\n        {two}"""',
            f'LIMIT = 1\n"""{one}\n{two}"""',
            f"if LIMIT:\n    # {one}\n    # {two}\n    pass",
        ):
            assert riddles_in(source, comments.of_python), source
        for mark in ("//", "///", "//!"):
            source = f"fn f<'a>(x: &'a str) {{ g('\"') }}\n{mark} {one}\n{mark} {two}\n"
            assert riddles_in(source, comments.of_rust), source


@pytest.mark.parametrize("sentence", PLAIN_COMMENTS)
def test_a_plain_comment_passes(sentence: str) -> None:
    assert riddles_in(f"# {sentence}", comments.of_python) == []


def test_strings_are_not_comments_and_code_separates_comments() -> None:
    python = "a = '# no'  # One.\nb = '''\n# no\n'''  # Two.\n\n# Three.\n"
    assert comments.of_python(python) == [(1, "One."), (4, "Two."), (6, "Three.")]
    rust = 'f("http://no"); // One.\ng(r#"" // no"#); // Two.\n'
    assert comments.of_rust(rust) == [(1, "One."), (2, "Two.")]


def test_docstrings_and_comments_of_python_are_plain() -> None:
    riddles = riddles_in_files(comments.of_python, "*.py", "*.pyi")
    assert not riddles, "\n".join(riddles)


def test_comments_of_rust_are_plain() -> None:
    riddles = riddles_in_files(comments.of_rust, "*.rs")
    assert not riddles, "\n".join(riddles)


def test_the_readme_is_plain() -> None:
    assert found_in(README.read_text()) == []


def test_few_words_have_a_meaning_of_their_own() -> None:
    """A longer list means that some of its words replace the field's own terms."""
    own = re.findall(r"^- \*\*", (README.parent / "docs/words.md").read_text(), re.MULTILINE)
    assert 0 < len(own) <= 25
