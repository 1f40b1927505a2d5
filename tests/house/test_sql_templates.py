"""Checks that values enter SQL through template strings."""

import re
from pathlib import Path

PRODUCT = Path(__file__).parents[2] / "flightmode"
_QUOTED_IN_F_STRING = re.compile(r'\bf"[^"\n]*\{quote_(literal|qualified_name)\(')


def test_no_f_string_quotes_a_value_for_sql() -> None:
    assert _QUOTED_IN_F_STRING.search('f"DROP SCHEMA {quote_qualified_name(name)}"')
    paths = [path for path in PRODUCT.rglob("*.py") if _QUOTED_IN_F_STRING.search(path.read_text())]
    assert paths == [], "write a template string, as CONTRIBUTING.md describes"
