"""Lists every name that users and their programs rely on, one a line.

`python -m tests.house.offered` prints the list. tests/house/released/ has the list of each release.
"""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, get_args, get_origin

import typer
from pydantic import BaseModel

from flightmode.api.answer_schemas import describe_answer
from flightmode.cli.main import app
from flightmode.config.schema import Config
from flightmode.config.text.describe_fields import unwrap_annotation
from tests.house import metrics_reference
from tests.house import proxy_metrics_reference as of_proxy
from tests.house.reference import known_errors
from tests.unit.api.apps import ENDPOINTS

ROOT = Path(__file__).parents[2]
CONSOLE = ROOT / "rust/proxy/src/console"


def offered() -> list[str]:
    """Return the list, sorted and without duplicates."""
    found = [*_verbs(), *_keys(Config, ""), *_routes(), *_metrics(), *_errors(), *_console()]
    return sorted(set(found))


def _verbs() -> Iterator[str]:
    group: Any = typer.main.get_command(app)
    for name, command in group.commands.items():
        yield from _verb(name, command)


def _verb(name: str, command: Any) -> Iterator[str]:
    yield f"verb {name}"
    for each in command.params:
        if each.param_type_name == "argument":
            yield f"verb {name} ARGUMENT {each.name}"
        else:
            yield from (f"verb {name} {option}" for option in each.opts)
    for word, inner in getattr(command, "commands", {}).items():
        yield from _verb(f"{name} {word}", inner)


def _keys(model: type[BaseModel], prefix: str) -> Iterator[str]:
    for name, field in model.model_fields.items():
        path = f"{prefix}{field.alias or name}"
        yield f"key {path}"
        yield from _inside(unwrap_annotation(field.annotation), path, _keys)


def _inside(kind: Any, path: str, of: Any) -> Iterator[str]:
    if isinstance(kind, type) and issubclass(kind, BaseModel):
        yield from of(kind, f"{path}.")
    elif get_origin(kind) in (dict, Mapping):
        yield from _inside(unwrap_annotation(get_args(kind)[1]), f"{path}.*", of)
    elif get_origin(kind) is tuple:
        yield from _inside(unwrap_annotation(get_args(kind)[0]), f"{path}[]", of)


def _routes() -> Iterator[str]:
    for one in ENDPOINTS:
        route = f"route {one.method} {one.path}"
        yield route
        yield from (f"{route} answers {code}" for code in one.responses)
        yield from (f"{route} ?{name}" for name, _ in one.queries)
        for what, model in (("answer", one.answer), ("body", one.body)):
            if model is not None:
                yield from _fields(describe_answer(model), f"{route} {what} .")


def _fields(model: type[BaseModel], prefix: str) -> Iterator[str]:
    for name, field in model.model_fields.items():
        yield f"{prefix}{name}"
        yield from _inside(unwrap_annotation(field.annotation), f"{prefix}{name}", _fields)


def _metrics() -> Iterator[str]:
    line = re.compile(r"^- `(\w+)`(?: \(([^)]*)\))?:", re.MULTILINE)
    for name, brackets in line.findall(metrics_reference.render_metrics_docs() + of_proxy.render_metrics_docs()):
        labels = re.sub(r"^(gauge|counter|histogram)(; )?", "", brackets)
        yield f"metric {name} {{{labels}}}"


def _errors() -> Iterator[str]:
    for each in known_errors():
        yield f"error {each.code} exit {each.exit_status}"


def _console() -> Iterator[str]:
    """Columns of the proxy's console, as its source lists them."""
    table = re.compile(r"const (\w+): Columns = &\[(.*?)\];", re.DOTALL)
    for source in sorted(CONSOLE.glob("*.rs")):
        for name, columns in table.findall(source.read_text()):
            for column in re.findall(r'\("(\w+)",', columns):
                yield f"console SHOW {name} {column}"


if __name__ == "__main__":
    print("\n".join(offered()))
