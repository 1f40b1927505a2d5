"""docs/reference/api.md, made from the table of endpoints and the models of their answers."""

from collections import Counter
from typing import Any, get_args, get_origin

from pydantic import BaseModel

from flightmode.api.answer_schemas import describe_answer
from flightmode.api.endpoint import Endpoint
from flightmode.api.routes.bodies import ErrorAnswer
from tests.unit.api.apps import ENDPOINTS


def reference() -> str:
    """Render the page."""
    parts = [
        "# The API of a node",
        "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->",
        "Each node answers at `https://HOST:8008` (`api_port`), with a certificate from the "
        'cluster\'s own CA. A stranger gets only `{"ok": …}` from `/primary`, `/replica` and '
        "`/health`. With `api.public_status`, the status is open too, but warnings are only "
        "counted, because they may name roles and databases. An endpoint's "
        "403 names the callers that it admits. A certificate counts only while flightmode.toml "
        "lists its machine or its deputy. With `api.token`, the database nodes accept the "
        "token in `secrets/api-token`: send it as "
        "`Authorization: Bearer …`. `/acknowledge/{link}` needs only its link. A request must "
        "arrive within 5 seconds. With a "
        "certificate, the body must be sent as `Content-Type: application/json`, and cross-site "
        "requests are refused: any web page can make a browser present its certificate. Machines "
        "listed in flightmode.toml are answered first; other clients are rate-limited. A node only "
        "records a request for the node that must act on it, so 202 means accepted, not done. `GET "
        "/requests/{id}` reports the outcome. Errors have the body `ErrorAnswer`. The OpenAPI "
        "description is at `GET /openapi.json`.",
        'These status codes mean the same for every endpoint that lists them after "Also":',
        "\n".join(f"- {code}: {text}" for code, text in sorted(_shared())),
        *(_endpoint(each) for each in ENDPOINTS),
        "## Bodies",
        *(_model(each) for each in _models()),
    ]
    return "\n\n".join(parts) + "\n"


def _shared() -> set[tuple[int, str]]:
    """Return the error responses that several endpoints share, one for each status code."""
    often = Counter((code, text) for one in ENDPOINTS for code, text in one.responses.items())
    best: dict[int, tuple[int, str]] = {}
    for (code, text), _ in often.most_common():
        if code >= 400 and often[code, text] > 1:
            best.setdefault(code, (code, text))
    return set(best.values())


def _endpoint(one: Endpoint) -> str:
    lines = [f"## `{one.method} {one.path}`", "", one.summary, ""]
    if one.body is not None:
        lines += [f"Takes `{one.body.__name__}`.", ""]
    lines += [f"- `?{name}=`: {text}" for name, text in one.queries]
    known = _shared()
    for code, text in one.responses.items():
        if (code, text) in known and not one.verdict:
            continue
        whole = one.answer is not None and (code < 300 or one.verdict)
        shape = f" `{describe_answer(one.answer).__name__}`" if one.answer is not None and whole else ""
        lines.append(f"- {code}: {text}{shape}")
    also = [str(code) for code, text in one.responses.items() if (code, text) in known]
    if also and not one.verdict:
        lines.append(f"- Also {', '.join(also)}.")
    return "\n".join(lines)


def _models() -> list[type[BaseModel]]:
    """Return every body model, including nested ones, each once."""
    found: dict[str, type[BaseModel]] = {}

    def take(model: type[BaseModel] | None) -> None:
        if model is None or model.__name__ in found:
            return
        found[model.__name__] = model
        for field in model.model_fields.values():
            for inner in _inside(field.annotation):
                take(inner)

    for one in ENDPOINTS:
        take(one.answer and describe_answer(one.answer))
        take(one.body)
    take(ErrorAnswer)
    return [found[name] for name in sorted(found)]


def _inside(annotation: Any) -> list[type[BaseModel]]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return [annotation]
    return [model for each in get_args(annotation) for model in _inside(each)]


def _model(model: type[BaseModel]) -> str:
    lines = [f"### `{model.__name__}`", "", " ".join((model.__doc__ or "").split()), ""]
    typed = {name: f"`{name}` ({_type(f.annotation)})" for name, f in model.model_fields.items()}
    told = {name: field.description for name, field in model.model_fields.items()}
    lines += [f"- {typed[name]}: {text}" for name, text in told.items() if text]
    plain = [typed[name] for name, text in told.items() if not text]
    lines += [f"- {', '.join(plain)}"] if plain else []
    return "\n".join(lines)


def _type(annotation: Any) -> str:
    if annotation is type(None):
        return "null"
    if get_origin(annotation) is tuple:
        return f"list of {_type(get_args(annotation)[0])}"
    if get_args(annotation):
        return " or ".join(_type(each) for each in get_args(annotation))
    names = {str: "text", int: "integer", float: "number", bool: "true or false"}
    return names.get(annotation, f"`{getattr(annotation, '__name__', annotation)}`")
