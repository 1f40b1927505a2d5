"""No value of a statement survives masking."""

import pytest

from flightmode.first_aid.mask_sql import mask_sql_values


@pytest.mark.parametrize(
    ("statement", "shown"),
    [
        ("ALTER TABLE t2\n  ADD c int DEFAULT 17", "ALTER TABLE t2 ADD c int DEFAULT ?"),
        ("ALTER ROLE a PASSWORD 'it''s secret'", "ALTER ROLE a PASSWORD ?"),
        ('ALTER ROLE a PASSWORD "secret"', "ALTER ROLE a PASSWORD ?"),
        ('SELECT "it\'s", $1, 4.5e3, 0xFF FROM "Bücher"', 'SELECT "it\'s", $1, ?, ? FROM "Bücher"'),
        ("DO $a$ x $$ secret $A$ secret $a$; SELECT $$secret$$", "DO ?; SELECT ?"),
        ("SELECT a$b$ -- it's secret\n, /* 'secret */ 'x'", "SELECT a$b$ , ?"),
        (r"SELECT E'a\' secret', 'b'", "SELECT E…"),
        (r"SELECT 'a\', 'secret'", "SELECT…"),
        ("SELECT 'cut''off secret", "SELECT…"),
        ("DO $$ cut off secret", "DO…"),
        ("SELECT /* a /* b */ secret */ 1", "SELECT…"),
        ("SELECT \x1b[2J", "SELECT \\x1b[?"),
        ("", ""),
    ],
)
def test_values_and_comments_are_removed(statement: str, shown: str) -> None:
    assert mask_sql_values(statement) == shown


def test_a_long_statement_keeps_its_table() -> None:
    statement = f"SELECT {', '.join(['orders.total'] * 20)} FROM orders WHERE id = 7 FOR UPDATE"
    assert mask_sql_values(statement, 30) == "SELECT … FROM orders WHERE id…"
