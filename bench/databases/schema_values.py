"""The words of the grammar in `schema_grammar.py`: locales, settings, types and expressions."""

from dataclasses import dataclass

NEW_OWNER = "app"
"""The role that owns an imported database, and that loads an export."""

LOCALES = (
    "LOCALE 'C'",
    "LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'en-US'",
    "LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'en-US'",
    "LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'de-DE'",
)
SETTINGS = {
    "TimeZone": ("'Europe/Berlin'", "'America/Los_Angeles'", "'Asia/Kathmandu'"),
    "DateStyle": ("'German, DMY'", "'SQL, DMY'", "'Postgres, MDY'"),
    "IntervalStyle": ("iso_8601", "sql_standard", "postgres_verbose"),
    "extra_float_digits": ("0", "-3"),
    "bytea_output": ("escape",),
    "default_text_search_config": ("'pg_catalog.german'", "'pg_catalog.simple'"),
    "pg_trgm.similarity_threshold": ("0.1", "0.8"),
    "shop.region": ("'north'",),
    "array_nulls": ("off",),
    "standard_conforming_strings": ("off",),
    "xmloption": ("document",),
    "default_transaction_isolation": ("'repeatable read'", "serializable"),
    "statement_timeout": ("'5min'",),
}
ODD_NAMES = ("Order", "select", 'a."ä" %s', "it's {0}", "back\\slash; --", "two  spaces$1")


@dataclass(frozen=True, slots=True)
class Expression:
    """The body of a function of `x` that returns text.  Users declare such functions IMMUTABLE."""

    name: str
    body: str
    setting: str = ""
    """The setting that changes its result."""
    extension: str = ""
    needs: str = ""
    """Creates the object that the body names without a schema."""

    @property
    def needs_path(self) -> bool:
        return bool(self.extension or self.needs)


@dataclass(frozen=True, slots=True)
class ColumnType:
    """A type with its values.  `{lib}` stands for the schema of types and functions."""

    name: str
    sql: str
    values: tuple[str, ...]
    expressions: tuple[Expression, ...] = ()
    indexes: tuple[str, ...] = ("btree ({})",)
    needs: str = ""
    extension: str = ""


def _quote_all(*values: str) -> tuple[str, ...]:
    return tuple(f"'{each}'" for each in values)


def _cast(setting: str) -> Expression:
    return Expression("spelled", "x::text", setting)


_SQUEEZE = (
    "CREATE FUNCTION {lib}.squeeze(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT replace($1, ' ', '') $$"
)
_MOOD = "CREATE TYPE {lib}.mood AS ENUM ('sad', 'so so', 'Glad')"
_WORDS = (
    *_quote_all("ΟΔΟΣ", "İstanbul", "Die Häuser", "running shoes", "a-b", "Ab", "", "it''s"),
    "'tab' || chr(9) || chr(92) || 'N' || chr(10) || chr(92) || '.'",
)
_MOMENTS = _quote_all("2026-01-01 00:30+01", "2025-12-31 23:30-08", "2026-03-04 05:06:07.891234+00", "infinity")
_OF_TEXT = (
    Expression("lowered", "lower(x)"),
    Expression("stems", "length(to_tsvector(x)) || to_tsvector('Häuser')::text",
               "default_text_search_config"),
    Expression("tidy", "squeeze(x)", needs=_SQUEEZE),
    Expression("plain", "unaccent(x)", extension="unaccent"),
    Expression("alike", "(x % 'running')::text", "pg_trgm.similarity_threshold", "pg_trgm"),
    Expression("placed", "concat(x, current_setting('shop.region', true))", "shop.region"),
)  # fmt: skip
_TEXT_INDEXES = (
    "btree ({})",
    "hash ({})",
    "btree (lower({}))",
    "gin ({} gin_trgm_ops)",
    "gist ({} gist_trgm_ops)",
    "gin (to_tsvector('english', {}))",
)
TEXT = ColumnType("words", "text", _WORDS, _OF_TEXT, _TEXT_INDEXES)
MOMENT = ColumnType(
    "moment",
    "timestamptz",
    _MOMENTS,
    (Expression("day", "to_char(x::date, 'YYYY-MM-DD')", "TimeZone"), _cast("DateStyle")),
    ("btree ({})", "brin ({})"),
)
TYPES = (
    *(TEXT, TEXT, TEXT, MOMENT, MOMENT),
    ColumnType("german", 'text COLLATE "de-x-icu"', _WORDS, _OF_TEXT[:1], _TEXT_INDEXES),
    ColumnType("bytewise", 'text COLLATE "C"', _WORDS, _OF_TEXT[:1], _TEXT_INDEXES),
    ColumnType(
        "caseless",
        "text COLLATE {lib}.caseless",
        _WORDS,
        needs="CREATE COLLATION {lib}.caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
    ),
    ColumnType("mail", "citext", _WORDS, extension="citext"),
    ColumnType("day", "date", _quote_all("2026-03-04", "0044-03-15 BC"), (_cast("DateStyle"),)),
    ColumnType(
        "span",
        "interval",
        _quote_all("-1 day +2 hours", "1 mon -3 days", "-1 days -02:00:00", "24 hours", "1 day"),
        (_cast("IntervalStyle"),),
    ),
    ColumnType(
        "ratio",
        "float8",
        _quote_all("0.30000000000000004", "0.3", "-0", "NaN", "1e-310", "3.141592653589793"),
        (_cast("extra_float_digits"),),
    ),
    ColumnType("price", "numeric", _quote_all("1.0", "1.00", "NaN", "-12345678901234567890.5")),
    ColumnType("raw", "bytea", ("decode('005c27ff', 'hex')", "''", "'abc'"), (_cast("bytea_output"),)),
    ColumnType(
        "mood",
        "{lib}.mood",
        _quote_all("sad", "so so", "Glad"),
        (Expression("cheerful", "(x > 'sad'::mood)::text", needs=_MOOD),),
        needs=_MOOD,
    ),
    ColumnType(
        "tags",
        "text[]",
        ("ARRAY['a', NULL, 'NULL']", "'{}'", "'[0:1]={x,y}'", "ARRAY['a,b', '\"']"),
        indexes=("gin ({})", "btree ({})"),
    ),
    ColumnType(
        "stay",
        "tstzrange",
        _quote_all("[2026-01-01 00:30+01,2026-02-03 00:00+00)", "empty", "(,)"),
        (_cast("TimeZone"),),
        ("gist ({})",),
    ),
    ColumnType(
        "band",
        "{lib}.band",
        _quote_all("[0.1,0.30000000000000004]", "(,5)"),
        indexes=("gist ({})",),
        needs="CREATE TYPE {lib}.band AS RANGE (subtype = float8)",
    ),
    ColumnType(
        "visit",
        "{lib}.visit",
        ("ROW('a b', '2026-01-01 00:30+01')", "ROW(NULL, NULL)", "ROW('', NULL)"),
        (_cast("TimeZone"),),
        needs="CREATE TYPE {lib}.visit AS (who text, at timestamptz)",
    ),
    ColumnType("facts", "jsonb", _quote_all('{"a": [1.0, null]}', "null"), indexes=("gin ({})",)),
    ColumnType("loose", "json", _quote_all('{"b":1,  "b":2}', "null"), indexes=()),
    ColumnType("page", "xml", ("XMLPARSE(CONTENT 'a<b/>')", "'<a>ä</a>'"), indexes=()),
    ColumnType("spot", "point", _quote_all("(0.1,0.30000000000000004)", "(1,2)"), indexes=()),
)
