"""Works out the paths in Django's settings, such as STATIC_ROOT, without running them."""

import ast
import posixpath
from collections.abc import Iterable, Mapping
from typing import Final

from flightmode.parts.app.project.draft.python_modules import ProjectModule, dotted_name, read_constant

ROOT: Final = "/release/of/the/project"
"""Stands for the project's directory."""
_UNCHANGED: Final = ("str", "Path", "PurePath", "abspath", "realpath", "normpath", "fspath")


def evaluate_paths(settings: Iterable[ProjectModule], variables: Mapping[str, str]) -> dict[str, str]:
    """Return the settings whose value is a text or a path that the files and the environment's `variables` decide."""
    values = {f"${name}": value for name, value in variables.items() if "$" not in value}
    for module in settings:
        values["__file__"] = f"{ROOT}/{module.path}"
        for name, node in module.list_assignments():
            try:
                values[name] = _evaluate_path_node(node, values)
            except LookupError:
                values.pop(name, None)
    return values


def _evaluate_path_node(node: ast.AST, values: Mapping[str, str]) -> str:
    """Raises LookupError for a value that is not known."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.Name(name):
            return values[name]
        case ast.BinOp(left, ast.Div()):
            return posixpath.join(_evaluate_path_node(left, values), _evaluate_path_node(node.right, values))
        case ast.BinOp(left, ast.Add()):
            return _evaluate_path_node(left, values) + _evaluate_path_node(node.right, values)
        case ast.BinOp(left, ast.Sub(), ast.Constant(int(up))) if up < 9:
            # django-environ's Path(__file__) - 2
            return posixpath.normpath(_evaluate_path_node(left, values) + "/.." * up)
        case ast.Attribute(inner, "parent"):
            return posixpath.dirname(_evaluate_path_node(inner, values))
        case ast.Subscript(ast.Attribute(inner, "parents"), ast.Constant(int(up))) if up < 9:
            return posixpath.normpath(_evaluate_path_node(inner, values) + "/.." * (up + 1))
        case ast.Subscript(table, ast.Constant(str(name))) if dotted_name(table).endswith("environ"):
            return values[f"${name}"]
        case ast.JoinedStr(parts):
            # An unknown start of STATIC_URL is a prefix for sites that are not at the root.
            inner_parts = (getattr(part, "value", part) if hasattr(part, "conversion") else part for part in parts)
            return "".join(
                "" if dotted_name(part).endswith(".path") else _evaluate_path_node(part, values) for part in inner_parts
            )
        case ast.BoolOp(ast.Or(), [ast.Call(_, [ast.Constant(str(name))]), *_]) if values.get(f"${name}"):
            return values[f"${name}"]
        case ast.BoolOp(ast.Or(), [*_, last]):
            return _evaluate_path_node(last, values)
        case ast.Call():
            return _evaluate_call(node, values)
    raise LookupError


def _evaluate_call(call: ast.Call, values: Mapping[str, str]) -> str:
    whole = dotted_name(call.func)
    name = whole.rpartition(".")[2]
    if ("env" in whole and name != "Path") or whole == "config":
        if call.args and (key := f"${read_constant(call.args[0])}") in values:
            return values[key]
        defaults = [*call.args[1:], *(keyword.value for keyword in call.keywords if keyword.arg == "default")]
        return _evaluate_path_node(defaults[0], values)
    given = [_evaluate_path_node(argument, values) for argument in call.args]
    if isinstance(call.func, ast.Attribute) and name in ("resolve", "absolute", "joinpath"):
        return posixpath.join(_evaluate_path_node(call.func.value, values), *given)
    if name in _UNCHANGED or whole.endswith("path.join") or whole == "join":
        return posixpath.normpath(posixpath.join(given[0], *given[1:]))
    if whole in values:
        return posixpath.join(values[whole], *given)
    if name == "dirname":
        return posixpath.dirname(given[0])
    raise LookupError
