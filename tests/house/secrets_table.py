"""Generates the table of secrets in reference/security.md from `provision/credentials/secret_catalog.py`."""

from pathlib import Path
from typing import Final

from flightmode.provision.credentials.secret_catalog import ALL_SECRETS, SecretKind

PAGE: Final = Path(__file__).parents[2] / "docs" / "reference" / "security.md"
_BEGIN: Final = "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->\n"
_END: Final = "<!-- The end of the made table. -->"


def fill_page() -> str:
    """Return the page with a fresh table."""
    before, rest = PAGE.read_text().split(_BEGIN)
    head = "\n| secret | files | who holds it | what it opens | how it is renewed |\n" + "|---" * 5
    rows = "".join(map(_render_row, ALL_SECRETS))
    return f"{before}{_BEGIN}{head}|\n{rows}\n{rest[rest.index(_END) :]}"


def _render_row(secret: SecretKind) -> str:
    files = ", ".join(f"`{each}`" for each in (*secret.names, *secret.paths))
    renewal = secret.by_hand or "`flightmode secrets renew`"
    cells = (secret.title, files, ", ".join(secret.holders), secret.opens, renewal)
    return f"| {' | '.join(cells)} |\n"
