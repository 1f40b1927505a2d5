"""docs/reference/configuration.md, made from the schema."""

from typing import Any, get_origin

from pydantic import BaseModel

from flightmode.config.schema import Config
from flightmode.config.text.describe_fields import describe_allowed_values, section_model_of, unwrap_annotation
from flightmode.config.text.reference_docs import field_default, toml_literal


def render_reference_page() -> str:
    """Render docs/reference/configuration.md."""
    parts = [
        "# flightmode.toml\n\n"
        "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->\n\n"
        "One file for the whole cluster, the same on every node. `flightmode init` writes it with "
        "every setting explained, and `flightmode check` reports mistakes in it. An unknown key "
        "is an error. Times are in seconds. Relative paths start at the directory "
        "of the file; `{node}` in a path stands for the name of the node that reads it. "
        "[`provision` copies the files](../how-to/files.md) that the machines need."
    ]
    for name, field in Config.model_fields.items():
        section = section_model_of(field)
        assert section is not None
        title = _table_heading(name, unwrap_annotation(field.annotation))
        parts.append(f"## `{title}`\n\n{_section_docstring(section)}\n\n{_render_setting_rows(section)}")
        for key, inner in section.model_fields.items():
            many = section_model_of(inner)
            if many is not None:
                title = _table_heading(f"{name}.{key}", unwrap_annotation(inner.annotation))
                parts.append(f"## `{title}`\n\n{_section_docstring(many)}\n\n{_render_setting_rows(many)}")
    return "\n\n".join(parts) + "\n"


def _table_heading(path: str, kind: Any) -> str:
    if get_origin(kind) is tuple:
        return f"[[{path}]]"
    return f"[{path}.NAME]" if get_origin(kind) is dict else f"[{path}]"


def _section_docstring(section: type[BaseModel]) -> str:
    return " ".join((section.__doc__ or "").split())


def _render_setting_rows(section: type[BaseModel]) -> str:
    lines = []
    for key, field in section.model_fields.items():
        default = field_default(field)
        shown = "" if default in (None, (), {}) else f" = `{toml_literal(default)}`"
        must = "required; " if field.is_required() else ""
        lines.append(f"- `{key}`{shown} ({must}{describe_allowed_values(field)}): {field.description}")
    return "\n".join(lines)
