"""No message says that nothing was changed: an error has `changed_nothing`, which `cli/error_output.py` words."""

import ast
import re
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "flightmode"
CLAIM = re.compile(r"\bnothing (?:was|has been) (?:changed|done)\b", re.IGNORECASE)
ALLOWED = {
    "cli/error_output.py": ["nothing was changed"],
    # These are results of commands that have succeeded.
    "cli/commands/first_aid.py": ["Nothing was done"],
    "cli/commands/queries.py": ["Nothing was done"],
    "cli/undo_report.py": ["Nothing was changed"],
}


def list_claims(source: str) -> list[str]:
    """Find the sentence in all strings but docstrings.  The parser has joined adjacent strings."""
    if not re.search(r"[Nn]othing[\s\"f]+(?:was|has)", source):
        return []
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    texts = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [claim for text in texts if isinstance(text, str) for claim in CLAIM.findall(text)]


def test_no_message_says_that_nothing_was_changed() -> None:
    claims = {str(path.relative_to(PACKAGE)): list_claims(path.read_text()) for path in PACKAGE.rglob("*.py")}
    assert {name: words for name, words in claims.items() if words} == ALLOWED


def test_a_sentence_is_found_across_lines() -> None:
    assert list_claims('text = (f"{name} is slow, so nothing "\n f"was changed {at}")') == ["nothing was changed"]
