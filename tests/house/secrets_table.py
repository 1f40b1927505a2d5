"""Generates the tables of secrets in reference/security.md from `provision/credentials/secret_catalog.py`."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from flightmode.provision.credentials.secret_catalog import ALL_SECRETS, SecretHolder, SecretKind

PAGE: Final = Path(__file__).parents[2] / "docs" / "reference" / "security.md"
_BEGIN: Final = "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->\n"
_END: Final = "<!-- The end of the made table. -->"
_COLUMNS: Final = ("secret", "held by", "opens")


def fill_page() -> str:
    """Return the page with fresh tables: the secrets that Flightmode renews, and then the others."""
    before, rest = PAGE.read_text().split(_BEGIN)
    automatic = [_describe(each) for each in ALL_SECRETS if not each.by_hand]
    manual = [(*_describe(each), each.by_hand) for each in ALL_SECRETS if each.by_hand]
    blocks = (
        "`flightmode secrets renew` renews these:\n",
        _render_table(_COLUMNS, automatic),
        "The others need your help:\n",
        _render_table((*_COLUMNS, "renewal"), manual),
        rest[rest.index(_END) :],
    )
    return "\n".join((before + _BEGIN, *blocks))


def _describe(secret: SecretKind) -> tuple[str, ...]:
    files = ", ".join(f"`{each}`" for each in (*secret.names, *secret.paths))
    holders = ", ".join(secret.holders).replace(f"{SecretHolder.DATABASE}, {SecretHolder.WITNESS}", "all nodes")
    return (f"{secret.title} ({files})" if files else secret.title, holders, secret.opens)


def _render_table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(cells)} |\n" for cells in (columns, *rows))
    return f"{head}{'|---' * len(columns)}|\n{''.join(body)}"
