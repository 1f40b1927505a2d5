"""The reference of flightmode.toml, made from the schema, for the manual and for `flightmode explain`."""

from collections.abc import Iterator, Mapping
from enum import Enum
from pathlib import Path
from typing import Any, get_origin

import tomlkit
from pydantic import BaseModel
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

from flightmode.config.schema import Config
from flightmode.config.text.describe_fields import describe_allowed_values, section_model_of, unwrap_annotation

_RULES = (
    "One file for the whole cluster, the same on every node. `flightmode check` reports mistakes in it. An unknown key "
    "is an error. Times are in seconds. Relative paths start at the directory "
    "of the file; `{node}` in a path stands for the name of the node that reads it."
)
_EXAMPLES: Mapping[str, str] = {
    "postgres.parameters": '[postgres.parameters]\nshared_buffers = "1GB"',
    "postgres.hba": '[[postgres.hba]]\ndatabase = "app"\nuser = "app"\naddress = "10.0.0.0/8"',
    "provision.apps": '[provision.apps.web]\nhost = "10.0.0.9"',
    "databases": '[databases.app]\nextensions = ["pg_trgm"]',
    "backup": '[backup]\nkind = "s3"\nbucket = "my-backups"\nendpoint = "s3.example.org"\n'
    'region = "eu-central-1"\nkey_ends = "never"',
    "backup.second": '[backup.second]\nkind = "s3"\nbucket = "shop-backups"\nendpoint = "s3.other.example"',
    "entry.addresses": '[entry.addresses]\nams = ["203.0.113.1", "2001:db8::1"]',
    "app.environment": '[app.environment]\nDB_HOST = "{database.host}"',
    "app.static": '[app.static]\n"/static/" = "staticfiles"',
    "app.workers": '[app.workers]\nmail = "python manage.py send_mail_forever"',
    "app.frontend": '[app.frontend]\ncommand = "npm ci && npm run build"\noutput = "dist"',
    "app.image": '[app.image]\ndockerfile = "Dockerfile"',
    "uploads": '[uploads]\nbucket = "shop-uploads"\nendpoint = "s3.example.org"\nregion = "eu-central-1"',
    "jobs": '[jobs.invoices]\nschedule = "30 4 * * *"\ncommand = "python manage.py send_invoices"',
    "people": '[people.owner]\nname = "Jo"\n\n[people.anna]\nname = "Anna"\ndeputy = true',
    "websites": '[websites.shop]\nurl = "https://shop.example/"\ncontains = "Add to basket"',
    "dependencies": '[dependencies.payments]\nurl = "https://payments.example/health"',
    "proxy.databases": "[proxy.databases.app]\npool_size = 40",
    "proxy.users": "[proxy.users.app]\nmax_connections = 100",
    "proxy.auth_query": '[proxy.auth_query]\nuser = "asker"\nsecret_file = "asker.secret"',
    "proxy.hba": '[[proxy.hba]]\ntype = "host"\nuser = "app"\naddress = "127.0.0.0/8"',
}
"""Examples for the tables that have no default content, by path."""


def render_reference_page() -> str:
    """Render docs/reference/configuration.md."""
    parts = [
        "# flightmode.toml",
        "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->",
        f"{_RULES} [`provision` copies the files](../how-to/files.md) that the machines need. "
        "`flightmode explain settings` shows this reference in a terminal.",
        *(_render_table(path, field) for path, field in _list_tables()),
    ]
    return "\n\n".join(parts) + "\n"


def render_settings_topic(topic: str) -> str | None:
    """Render the list of tables for `settings`, or one table with those inside it.  None for any other topic."""
    if topic == "settings":
        rows = (
            f"- `{name}`: {_section_docstring(field).partition('. ')[0].rstrip('.')}."
            for name, field in Config.model_fields.items()
        )
        how = "`flightmode explain backup` shows the settings of `[backup]`, and so on for each of these tables:"
        return "\n\n".join(("# flightmode.toml", _RULES, how, "\n".join(rows))) + "\n"
    parts = []
    for path, field in _list_tables():
        if topic in (path, path.partition(".")[0]):
            parts.append(_render_table(path, field))
    for path, example in _EXAMPLES.items():
        if topic in (path, path.partition(".")[0]):
            parts.append(f"For example:\n\n```\n{example}\n```")
    return "\n\n".join(parts) + "\n" if parts else None


def _list_tables() -> Iterator[tuple[str, FieldInfo]]:
    for name, field in Config.model_fields.items():
        yield name, field
        for key, inner in _require_section(field).model_fields.items():
            if section_model_of(inner) is not None:
                yield f"{name}.{key}", inner


def _require_section(field: FieldInfo) -> type[BaseModel]:
    section = section_model_of(field)
    assert section is not None
    return section


def _render_table(path: str, field: FieldInfo) -> str:
    title = _table_heading(path, unwrap_annotation(field.annotation))
    return f"## `{title}`\n\n{_section_docstring(field)}\n\n{_render_setting_rows(_require_section(field))}"


def _table_heading(path: str, kind: Any) -> str:
    if get_origin(kind) is tuple:
        return f"[[{path}]]"
    return f"[{path}.NAME]" if get_origin(kind) is dict else f"[{path}]"


def _section_docstring(field: FieldInfo) -> str:
    return " ".join((_require_section(field).__doc__ or "").split())


def _render_setting_rows(section: type[BaseModel]) -> str:
    lines = []
    for key, field in section.model_fields.items():
        default = _field_default(field)
        shown = "" if default in (None, (), {}) else f" = `{_toml_literal(default)}`"
        must = "required; " if field.is_required() else ""
        lines.append(f"- `{key}`{shown} ({must}{describe_allowed_values(field)}): {field.description}")
    return "\n".join(lines)


def _field_default(field: FieldInfo) -> Any:
    if field.default is PydanticUndefined:
        return None
    return field.default


def _toml_literal(value: Any) -> str:
    if isinstance(value, Enum):
        value = value.value
    if isinstance(value, tuple):
        value = list(value)
    return tomlkit.item(str(value) if isinstance(value, Path) else value).as_string()
