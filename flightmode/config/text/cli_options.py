"""Builds a table of flightmode.toml from a command's options."""

from pydantic import ValidationError

from flightmode.config.section import Section
from flightmode.config.text.describe_fields import describe_allowed_values
from flightmode.errors import RequestWrong


def section_from_cli_options[Table: Section](kind: type[Table], hint: str, **options: object) -> Table:
    """Validate options that are named like the table's keys.  Raises RequestWrong."""
    try:
        return kind.model_validate(options)
    except ValidationError as wrong:
        first = wrong.errors(include_url=False)[0]
    key = str(first["loc"][0])
    must = describe_allowed_values(kind.model_fields[key]).replace("a quoted string", "text")
    if first["type"] == "string_too_long":
        must = f"at most {first['ctx']['max_length']} characters long"
    elif first["type"] == "string_unicode":
        must = "text in UTF-8"
    found = repr(options[key])
    shown = found if len(found) <= 40 else f"{found[:40]}…"
    raise RequestWrong(f"--{key.replace('_', '-')} must be {must}, found {shown}", hint=hint)
