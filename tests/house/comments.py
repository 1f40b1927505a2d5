"""Extracts the docstrings and comments from Python and Rust sources.

Each comes back as one line of text, so that a pattern also finds a sentence that is wrapped.
"""

import ast
import re
from collections.abc import Iterator
from typing import NamedTuple

# Strings are matched too, so that a `#` or a `//` inside one is not taken for a comment.
# The module `tokenize` would do the same for Python, but is several times slower.
_PYTHON = re.compile(
    r"(?P<comment>#[^\n]*)"
    r'|"""(?:[^"\\]+|\\.|"(?!""))*+"""'
    r"|'''(?:[^'\\]+|\\.|'(?!''))*+'''"
    r'|"(?:[^"\\]+|\\.)*+"'
    r"|'(?:[^'\\]+|\\.)*+'",
    re.DOTALL,
)
_RUST = re.compile(
    r"(?P<comment>//[^\n]*|/\*.*?\*/)"
    r'|\bb?r(?P<hashes>#*)".*?"(?P=hashes)'
    r'|"(?:[^"\\]+|\\.)*+"'
    r"|'(?:[^'\\]|\\.)'",
    re.DOTALL,
)
_BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")


class Comment(NamedTuple):
    """A docstring, or a run of comment lines."""

    line: int
    text: str


def of_python(source: str) -> list[Comment]:
    """Return the docstrings, including those of attributes, and the comments, in order."""
    return sorted([*_docstrings(ast.parse(source)), *_comments(_PYTHON, source)])


def of_rust(source: str) -> list[Comment]:
    """Return the comments, including doc comments, in order."""
    return _comments(_RUST, source)


def _docstrings(node: ast.AST) -> Iterator[Comment]:
    """Yield every string that is a statement.  Skips expressions, which are most of the tree."""
    match node:
        case ast.Expr(value=ast.Constant(value=str(text))):
            yield Comment(node.lineno, " ".join(text.split()))
    for block in _BLOCKS:
        for child in getattr(node, block, ()):
            yield from _docstrings(child)


def _comments(lexer: re.Pattern[str], source: str) -> list[Comment]:
    """Return the comments that `lexer` finds.  One on a line of its own continues the one above."""
    found: list[Comment] = []
    line, start, end = 1, 0, 0
    for match in lexer.finditer(source):
        if match["comment"] is None:
            continue
        line += source.count("\n", start, match.start())
        between = source[end : match.start()]
        start, end = match.span()
        text = " ".join(match["comment"].lstrip("#/!*").split())
        if found and between.isspace() and between.count("\n") == 1:
            found[-1] = Comment(found[-1].line, f"{found[-1].text} {text}".strip())
        else:
            found.append(Comment(line, text))
    return found
