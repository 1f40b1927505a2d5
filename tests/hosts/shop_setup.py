"""The setup that `test_shop.py` shares with other tests."""

import re
from uuid import UUID

from tests.hosts.web_lab import Shop


def visit(method: str, number: int) -> tuple[str, str | None]:
    """Look at the catalogue, or place the order with that number."""
    return ("/", None) if method == "GET" else ("/orders", f"key={UUID(int=number)}&product=1")


def retitle(site: Shop, title: str) -> None:
    path = site.me.home.parent / "shop/catalogue/templates/base.html"
    path.write_text(re.sub("<title>.*<", f"<title>{title}<", path.read_text()))
