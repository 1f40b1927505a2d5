"""Collects the settings of Django, Flask and pydantic, and finds the variables whose lack has stopped the load."""

from __future__ import annotations

import ast
import os
import re
import traceback
from pathlib import Path
from typing import Any

from .facts import VariableFact
from .loaded_process import LoadedProcess, find_class, find_django_settings

_SETTINGS_MODULES = ("pydantic_settings", "pydantic.env_settings", "pydantic.v1.env_settings")


def read_settings(process: LoadedProcess) -> None:
    """Fill `process.settings` and `process.constants`."""
    if (django := find_django_settings()) is not None:
        process.facts.framework = "django"
        process.settings.update({name: getattr(django._wrapped, name) for name in dir(django) if name.isupper()})
        if key := process.settings.get("SIMPLE_JWT", {}).get("SIGNING_KEY"):
            process.settings["SIMPLE_JWT.SIGNING_KEY"] = key
        _read_pydantic(process, {})
        _inspect_settings_module(process)
        return
    apps = [*process.find_instances("flask", "Flask"), *process.find_instances("quart", "Quart")]
    if apps:
        process.facts.framework = "flask"
        process.settings.update(max(apps, key=lambda app: len(list(app.url_map.iter_rules()))).config)
        process.facts.settings_file = _find_flask_settings(process)
    _read_pydantic(process, process.constants if apps else process.settings)
    for names in process.list_own_modules().values():
        process.constants.update({name: _reveal(value) for name, value in names.items() if name.isupper()})
    if key := read_middleware_options(process, "SessionMiddleware").get("secret_key"):
        process.settings["session.secret_key"] = str(key)


def _find_flask_settings(process: LoadedProcess) -> str:
    """Return the file whose constants Flask has taken, if that is clear."""
    wanted = {name: process.settings.get(name) for name in ("SECRET_KEY", "SQLALCHEMY_DATABASE_URI")}
    files = [
        names["__file__"]
        for names in process.list_own_modules().values()
        if "Flask" not in names and all(names.get(name) is value for name, value in wanted.items())
    ]
    return process.shorten_path(files[0]) if len(files) == 1 and any(wanted.values()) else ""


def _inspect_settings_module(process: LoadedProcess) -> None:
    """Note what makes the remedies exact."""
    name = process.settings.get("SETTINGS_MODULE") or ""
    if (module := process.list_own_modules().get(name)) is None:
        return
    file = Path(module["__file__"])
    (package, _, last) = name.rpartition(".")
    process.facts.settings_file = process.shorten_path(str(file))
    if re.search(r"dev|local|base|test", last) and (others := sorted(file.parent.glob("prod*.py"))):
        process.facts.production_settings = f"{package}.{others[0].stem}"
    tree = ast.parse(file.read_bytes())
    stores = [node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]
    imports = [node.lineno for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) and node.names[0].name == "*"]
    for line in tree.body:
        if isinstance(line, ast.Assign) and isinstance(line.value, ast.Constant):
            setting = getattr(line.targets[0], "id", "")
            if stores.count(setting) == 1 and line.lineno > max(imports, default=0):
                process.facts.fixed_settings.append(setting)


def read_middleware_options(process: LoadedProcess, name: str) -> dict[str, Any]:
    """Return the options of one of Starlette's middlewares."""
    for middleware in process.find_instances("starlette.middleware", "Middleware"):
        if getattr(middleware.cls, "__name__", "") == name:
            return dict(middleware.kwargs if hasattr(middleware, "kwargs") else middleware.options)
    return {}


def _reveal(value: Any) -> Any:
    if hasattr(type(value), "get_secret_value"):
        return value.get_secret_value()
    return str(value) if re.search(r"(Secret|Url|Dsn|Path)$", type(value).__name__) else value


def _read_pydantic(process: LoadedProcess, values: dict[str, Any]) -> None:
    own = process.list_own_modules()
    for module in _SETTINGS_MODULES:
        if (base := find_class(module, "BaseSettings")) is None:
            continue
        instances = [
            instance for instance in process.find_instances(module, "BaseSettings") if type(instance).__module__ in own
        ]
        # A default of a nested field is an object too, but its owner's copy counts.
        nested = {type(value) for instance in instances for value in vars(instance).values()}
        nested |= {type(field.default) for kind in _list_leaves(base) for field in _list_fields(kind).values()}
        instances = [instance for instance in instances if type(instance) not in nested]
        if not instances and not process.facts.load_error and not process.facts.framework:
            # Many applications make their settings at the first request.
            kinds = [leaf for leaf in _list_leaves(base) if leaf.__module__ in own and leaf not in nested]
            instances = [
                settings_class()
                for settings_class in kinds
                if len(kinds) == 1 or not re.search(r"Dev|Test|Local|Stag", settings_class.__name__)
            ]
        pairs = [pair for instance in instances for pair in _flatten_model(process, type(instance), instance, ())]
        for name, value in pairs:
            # If there are objects for development and for production, only one is in use.
            is_clear = all(other is value or other == value for other_name, other in pairs if other_name == name)
            (values if is_clear else process.constants)[name] = value


def _list_leaves(kind: Any) -> list[Any]:
    return [leaf for subclass in kind.__subclasses__() for leaf in _list_leaves(subclass)] or [kind]


def _list_fields(kind: Any) -> dict[str, Any]:
    return dict(kind.model_fields if hasattr(kind, "model_fields") else getattr(kind, "__fields__", {}))


def _flatten_model(process: LoadedProcess, root: type, model: Any, above: tuple[str, ...]) -> list[tuple[str, Any]]:
    pairs = []
    for name, value in vars(model).items():
        path = (*above, name)
        if _list_fields(type(value)):
            pairs += _flatten_model(process, root, value, path)
            continue
        pairs.append((".".join(path), _reveal(value)))
        if variable := _name_variable(root, path) or _name_variable(type(model), (name,)):
            process.facts.variables.append(VariableFact(variable, variable in os.environ, ".".join(path)))
    return pairs


def _is_settings_class(kind: type) -> bool:
    return any(find_class(module, "BaseSettings") in kind.__mro__ for module in _SETTINGS_MODULES)


def _name_variable(kind: Any, path: tuple[str, ...]) -> str:
    """Return the variable that sets a field of pydantic's settings, or nothing."""
    if not _is_settings_class(kind):
        return ""
    field = _list_fields(kind).get(path[0])
    if hasattr(kind, "model_config"):
        config = kind.model_config
        alias = getattr(field, "validation_alias", None)
        alias = getattr(alias, "choices", [alias])[0]
    else:
        config = {name: getattr(kind.__config__, name) for name in dir(kind.__config__)}
        alias = min(field.field_info.extra["env_names"]) if field else None
    first = alias if isinstance(alias, str) else (config.get("env_prefix", "") if field else "") + path[0]
    delimiter: str = config.get("env_nested_delimiter") or ""
    name = delimiter.join([first, *path[1:]]) if delimiter or not path[1:] else ""
    return name if config.get("case_sensitive") else name.upper()


def find_missing_variables(process: LoadedProcess, error: BaseException) -> list[str]:
    """Return the variables that the error may be about.  Only a load with them proves it."""
    frames = list(traceback.walk_tb(error.__traceback__))
    kinds = [type(local) for frame, _ in frames for local in frame.f_locals.values() if _is_settings_class(type(local))]
    # pydantic 1 is compiled, so its frames have no variables.
    if isinstance(model := getattr(error, "model", None), type) and _is_settings_class(model):
        kinds.append(model)
    if kinds and hasattr(error, "errors"):
        paths = [tuple(map(str, problem["loc"])) for problem in error.errors() if problem["type"].endswith("missing")]
        return [
            _name_variable(kinds[-1], leaf) or leaf[0].upper() for path in paths for leaf in _expand(kinds[-1], path)
        ]
    own = [frame for frame in traceback.extract_tb(error.__traceback__) if process.is_own_file(frame.filename)]
    words = set(re.findall(r"\w+", str(error)))
    if "None" in str(error) and own:
        words.update(re.findall(r"\w+", own[-1].line or ""))
    named = [name for name in process.unset if name in words]
    named = named or [variable.name for variable in process.facts.variables if variable.setting in words]
    return [name for name in named if name not in os.environ][-1:]


def _expand(kind: Any, path: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Return the required fields of a nested model that is missing altogether, or else the path itself."""
    inner = kind
    for name in path:
        inner = getattr(_list_fields(inner).get(name), "annotation", None)
    required = [name for name, field in getattr(inner, "model_fields", {}).items() if field.is_required()]
    return [leaf for name in required for leaf in _expand(kind, (*path, name))] or [path]
