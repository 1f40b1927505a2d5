"""The API's reference, made from the table of endpoints and the models of their answers.

docs/reference/api.md has the routes that users call.  Only the built site lists them all.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final, get_args, get_origin

from pydantic import BaseModel

from flightmode.api.answer_schemas import describe_answer
from flightmode.api.endpoint import Endpoint
from flightmode.api.routes.bodies import ErrorAnswer
from tests.unit.api.apps import ENDPOINTS

USER_ROUTES: Final = (
    *("GET /primary", "GET /replica", "GET /health", "GET /status", "GET /metrics"),
    *("GET /backups", "POST /backups", "GET /alerts", "POST /alerts/acknowledge"),
    *("POST /entry/drain", "POST /entry/undrain", "POST /entry/maintenance"),
    *("POST /switchover", "POST /pause", "POST /resume", "POST /restart", "GET /requests/{id}"),
)
"""What load balancers, monitors and scripts call.  The other routes serve the dashboard, commands and nodes."""
_USER_ANSWERS: Final = ("Accepted", "ClusterStatus", "ErrorAnswer", "ErrorDetail", "HealthAnswer", "OutcomeAnswer")

_MADE: Final = "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->"
_USAGE: Final = """\
Each node answers at `https://HOST:8008` (`api_port`), with a certificate from the cluster's own CA.
This page has the routes for load balancers, monitors and scripts. `GET /openapi.json` describes every route and body.

A node only records a request for the node that must act on it, so 202 means accepted, not done.
`GET /requests/{id}` reports the outcome. Errors have the body `ErrorAnswer`.

## Authentication

Without credentials, `/primary`, `/replica` and `/health` answer only `{"ok": …}`. With `api.public_status`, the status
is open too, but warnings are only counted, because they may name roles and databases.

A route's 403 names the callers that it admits. A client certificate counts only while flightmode.toml lists its machine
or its deputy. With `api.token`, the database nodes accept the token in `secrets/api-token`: send it as
`Authorization: Bearer …`.

With a certificate, the body must be sent as `Content-Type: application/json`, and cross-site requests are refused,
because any web page can make a browser present its certificate. A request must arrive within 5 seconds.
Clients that flightmode.toml does not list are rate-limited."""


def render_user_routes() -> str:
    """Render docs/reference/api.md, with the routes' request bodies and their main answers."""
    by_route = {f"{endpoint.method} {endpoint.path}": endpoint for endpoint in ENDPOINTS}
    endpoints = [by_route[route] for route in USER_ROUTES]
    bodies = {endpoint.body for endpoint in endpoints}
    models = [model for model in _models() if model in bodies or model.__name__ in _USER_ANSWERS]
    return _render_page("The API of a node", _USAGE, endpoints, models)


def render_all_routes() -> str:
    """Render the site's page with every route and body."""
    usage = "This list includes the routes of the dashboard, the commands and the nodes. See [the API](api.md) first."
    return _render_page("All routes of the API", usage, ENDPOINTS, _models())


def _render_page(title: str, usage: str, endpoints: Sequence[Endpoint], models: Iterable[type[BaseModel]]) -> str:
    shared = _find_shared_errors(endpoints)
    parts = [
        f"# {title}",
        _MADE,
        usage,
        "## Routes",
        'These status codes mean the same for every route that lists them after "Also":',
        "\n".join(f"- {code}: {text}" for code, text in sorted(shared)),
        *(_render_endpoint(endpoint, shared) for endpoint in endpoints),
        "## Bodies",
        *(_model(model) for model in models),
    ]
    return "\n\n".join(parts) + "\n"


def _find_shared_errors(endpoints: Sequence[Endpoint]) -> set[tuple[int, str]]:
    """Return the error responses that several endpoints share, one for each status code."""
    uses = Counter(pair for endpoint in endpoints if not endpoint.verdict for pair in endpoint.responses.items())
    commonest: dict[int, str] = {}
    for (code, text), count in uses.most_common():
        if code >= 400 and count > 1:
            commonest.setdefault(code, text)
    return set(commonest.items())


def _render_endpoint(endpoint: Endpoint, shared: set[tuple[int, str]]) -> str:
    lines = [f"### `{endpoint.method} {endpoint.path}`", "", endpoint.summary, ""]
    if endpoint.body is not None:
        lines += [f"Takes `{endpoint.body.__name__}`.", ""]
    lines += [f"- `?{name}=`: {text}" for name, text in endpoint.queries]
    shared_codes = []
    for code, text in endpoint.responses.items():
        if (code, text) in shared and not endpoint.verdict:
            shared_codes.append(str(code))
        elif endpoint.answer is not None and (code < 300 or endpoint.verdict):
            lines.append(f"- {code}: {text} `{describe_answer(endpoint.answer).__name__}`")
        else:
            lines.append(f"- {code}: {text}")
    if shared_codes:
        lines.append(f"- Also {', '.join(shared_codes)}.")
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
