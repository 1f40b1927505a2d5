"""Renders a template string as SQL text, in which each value is quoted unless the template says `:raw`.

Use it only for a `DataSession` and for dumps.  Both turn on `standard_conforming_strings`, which this quoting needs,
and both must preserve names that are invalid in their encoding.  Elsewhere, pass the template to psycopg.
"""

from pathlib import PurePath
from string.templatelib import Interpolation, Template

type Statement = str | Template
"""Finished SQL, or a template for `render_sql`."""


def render_sql(statement: Statement) -> str:
    """Return the text: `render_sql(t"COMMENT ON SCHEMA {schema:i} IS {remark}")`.

    A string or a path becomes a literal, a number or a boolean stays as it is, None is NULL, and a list or a tuple
    becomes a comma-separated list.  `{name:i}` is an identifier, as in psycopg.  A nested template is spliced in, and
    `{code:raw}` inserts finished SQL, such as a name that the server has quoted.  Anything else raises TypeError.
    """
    if isinstance(statement, str):
        return statement
    return "".join(part if isinstance(part, str) else _render_value(part.value, part) for part in statement)


def quote_literal(text: str | PurePath) -> str:
    """Quote the text as a string constant."""
    return "'" + str(text).replace("'", "''") + "'"


def quote_qualified_name(*names: str) -> str:
    """Quote the names as a qualified identifier."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def _render_value(value: object, placeholder: Interpolation[object]) -> str:
    match value, placeholder.format_spec, placeholder.conversion:
        case list(items) | tuple(items), _, None:
            return ", ".join(_render_value(item, placeholder) for item in items)
        case str(code), "raw", None:
            return code
        case str(name), "i", None:
            return quote_qualified_name(name)
        case str() | PurePath() as text, "", None:
            return quote_literal(text)
        case Template() as nested, "", None:
            return render_sql(nested)
        case int(number), "", None:
            # Without the space, `1-{number}` would give `1--2`, which begins a comment.
            return f" {number}" if number < 0 else str(number)
        case None, "", None:
            return "NULL"
    # The error leaves out the value, which may be a secret.
    raise TypeError(f"{{{placeholder.expression}}}: SQL can't take {type(value).__name__} in this form")
