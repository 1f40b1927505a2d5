"""SQL that survives the way through a terminal."""

import pytest

from flightmode.postgres.restore.tables.escape_for_psql import escape_for_psql


@pytest.mark.parametrize(
    ("sql", "printed"),
    [
        ("SELECT \"it's\", 'a\nb\\'", "SELECT \"it's\", 'a\nb\\'"),
        ('TABLE s."a\n\\"', r'TABLE s.U&"a\+00000A\\"'),
        ("IS 'a\t''b'", r"IS U&'a\+000009''b'"),
        ("IS E'\\'\x1b'", r"IS E'\'\U0000001B'"),
        ("AS $_$\t'a' $$ $_$;", r"AS U&'\+000009''a'' $$ ';"),
    ],
)
def test_control_characters_become_escapes_of_sql(sql: str, printed: str) -> None:
    assert escape_for_psql(sql) == printed
