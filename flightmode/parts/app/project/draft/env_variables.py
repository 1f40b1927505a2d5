"""Finds the places where a module reads an environment variable."""

import ast
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from flightmode.parts.app.project.draft.python_modules import ProjectModule, dotted_name, read_constant

_NAME: Final = re.compile(r"[A-Z][A-Z0-9_]*")
_READER: Final = re.compile(r"env|^(decouple\.)?config$|^get_(bool|int|list|secret)", re.IGNORECASE)
"""os.getenv, django-environ, environs, python-decouple, and a project's own `envbool`."""
_PLAIN_READER: Final = re.compile(r"getenv$|environ\.get$")
_STRICT_READER: Final = re.compile(r"(env|config|decouple\.config)(\.(?!get$)\w+)?")
"""These raise if the variable is missing and has no default."""
_READS_DATABASE_URL: Final = re.compile(r"dj_database_url\.config|env\.(db|db_url|dj_db_url)")
_CONDITIONS: Final = (ast.If, ast.IfExp, ast.Try, ast.FunctionDef, ast.AsyncFunctionDef, ast.BoolOp)
_OWN_GROUPS: Final = frozenset(("config", "conf", "app", "security", "auth", "jwt"))
_WSGI_KEY: Final = re.compile(r"(HTTP|REQUEST|REMOTE|SERVER|CONTENT|SCRIPT)_\w+|PATH_INFO|QUERY_STRING|RAW_URI")
_OTHER_STAGE: Final = re.compile(r"(Test|Dev(?!ice)|Local|Staging)")


@dataclass(frozen=True, slots=True)
class EnvVariableUse:
    """One place that reads a variable."""

    name: str
    keys: tuple[str, ...] = ()
    """Where the value goes, such as ("DATABASES", "default", "HOST")."""
    default: str | None = None
    is_required: bool = False
    code: str = ""
    """The expression around it, which shows how the value is parsed."""
    is_text: bool = False
    """Whether the text is used as it is, so that "False" would count as true."""
    is_declared: bool = False
    """Whether the image or a file for production sets it.  `default` then is that value."""

    @property
    def setting_name(self) -> str:
        return self.keys[-1].upper() if self.keys else ""

    @property
    def own_setting_name(self) -> str:
        """It is empty inside another setting, such as STORAGES, which is about somebody else's service."""
        return self.setting_name if _OWN_GROUPS.issuperset(self.keys[:-1]) else ""


def find_variables(module: ProjectModule) -> Iterator[EnvVariableUse]:
    """Yield what the module reads, except in classes for tests or for development."""
    if not re.search(r"env|config|Settings|database_url|get_", module.text, re.IGNORECASE):
        return
    for node in ast.walk(module.tree):
        if isinstance(node, ast.ClassDef):
            yield from _read_pydantic_settings(module, node)
        elif name := _extract_variable_name(node):
            ancestors = module.list_ancestors(node)
            in_other_stage = any(isinstance(at, ast.ClassDef) and _OTHER_STAGE.match(at.name) for at in ancestors)
            if not in_other_stage and not _reads_request(name, node, ancestors):
                yield _build_variable_use(module, name, node, ancestors)


def _reads_request(name: str, node: ast.AST, ancestors: list[ast.AST]) -> bool:
    """WSGI calls the table of a request `environ` too."""
    if not _WSGI_KEY.fullmatch(name):
        return False
    owners = {dotted_name(inner) for inner in ast.walk(node)}
    functions = (outer for outer in ancestors if isinstance(outer, ast.FunctionDef | ast.AsyncFunctionDef))
    parameters = {parameter.arg for function in functions for parameter in function.args.args}
    return "environ" in owners & parameters or any(re.search(r"\b(self|req\w*)\.environ$", owner) for owner in owners)


def _extract_variable_name(node: ast.AST) -> str:
    key: ast.AST | None = None
    match node:
        case ast.Subscript(value, index, ast.Load()) if dotted_name(value).endswith("environ"):
            key = index
        case ast.Compare(left, [ast.In() | ast.NotIn()], [right]):
            key = left if dotted_name(right).endswith("environ") else None
        case ast.Call(function, [], words) if _READS_DATABASE_URL.fullmatch(dotted_name(function)):
            named = (keyword.value for keyword in words if keyword.arg in ("env", "var"))
            key = next(named, ast.Constant("DATABASE_URL"))
        case ast.Call(function, [first, *_]):
            called = dotted_name(function)
            reads = _READER.search(called) or _READS_DATABASE_URL.fullmatch(called)
            writes = called.endswith(("setdefault", "pop", "putenv", "from_envvar"))
            key = first if reads and not writes else None
    name = read_constant(key) or ""
    return name if _NAME.fullmatch(name) else ""


def _build_variable_use(module: ProjectModule, name: str, node: ast.AST, ancestors: list[ast.AST]) -> EnvVariableUse:
    called = dotted_name(node.func) if isinstance(node, ast.Call) else ""
    keys = _list_setting_keys([node, *ancestors])
    default = _find_default(module, name, node)
    is_strict = isinstance(node, ast.Subscript) or bool(_STRICT_READER.fullmatch(called))
    whole = [node, *(outer for outer in ancestors if isinstance(outer, ast.expr))]
    user = ancestors[1] if isinstance(ancestors[0], ast.BoolOp) else ancestors[0]
    is_kept = isinstance(user, ast.Assign) or dotted_name(getattr(user, "func", None)) == "bool"
    return EnvVariableUse(
        name,
        keys,
        read_constant(default),
        is_strict and default is None and not any(isinstance(outer, _CONDITIONS) for outer in ancestors),
        ast.unparse(whole[:4][-1]),
        is_kept and (isinstance(node, ast.Subscript) or bool(_PLAIN_READER.search(called))),
    )


def _find_default(module: ProjectModule, name: str, node: ast.AST) -> ast.AST | None:
    parent = module.parents[node]
    if isinstance(parent, ast.BoolOp) and isinstance(parent.op, ast.Or):
        return parent.values[-1]
    if not isinstance(node, ast.Call):
        return None
    given = [*node.args[1:], *(keyword.value for keyword in node.keywords if keyword.arg == "default")]
    # django-environ also takes defaults as Env(DEBUG=(bool, False)).
    for candidate in module.parents if f"{name}=(" in module.text else ():
        if isinstance(candidate, ast.keyword) and candidate.arg == name and isinstance(candidate.value, ast.Tuple):
            given += candidate.value.elts[1:]
    return given[0] if given else None


def _list_setting_keys(chain: list[ast.AST]) -> tuple[str, ...]:
    """A variable that is only tested, or that is a piece of a text, is not the setting's value."""
    keys = list[str]()
    for inner, outer in pairwise(chain):
        is_joined = isinstance(inner, ast.BinOp) and any(map(read_constant, (inner.left, inner.right)))
        if is_joined or isinstance(inner, ast.Compare | ast.JoinedStr) or inner is getattr(outer, "test", None):
            break
        if isinstance(outer, ast.Dict) and inner in outer.values:
            keys.append(read_constant(outer.keys[outer.values.index(inner)]) or "")
        elif isinstance(outer, ast.keyword) and outer.arg and outer.arg.isupper():
            keys.append(outer.arg)
        elif isinstance(outer, ast.Assign):
            keys += _list_target_keys(outer.targets[0])
        elif isinstance(outer, ast.AnnAssign | ast.AugAssign | ast.NamedExpr):
            keys += _list_target_keys(outer.target)
    return tuple(reversed(keys))


def _list_target_keys(target: ast.expr) -> list[str]:
    if isinstance(target, ast.Subscript):
        return [read_constant(target.slice) or "", *_list_target_keys(target.value)]
    return [dotted_name(target).rpartition(".")[2]]


def _read_pydantic_settings(module: ProjectModule, kind: ast.ClassDef) -> Iterator[EnvVariableUse]:
    """Yield the fields of a class of pydantic-settings."""
    bases = [dotted_name(base) for base in kind.bases]
    if _OTHER_STAGE.match(kind.name) or not any(base.endswith("Settings") for base in bases):
        return
    models = {node.name: node for node in module.tree.body if isinstance(node, ast.ClassDef)}
    code = "\n".join(map(ast.unparse, (kind, *(models[base] for base in bases if base in models))))
    prefix = re.search(r"env_prefix'?\s*[=:]\s*'(\w*)'", code)
    delimiter = re.search(r"env_nested_delimiter'?\s*[=:]\s*'(\w+)'", code)
    yield from _read_fields(kind, prefix[1] if prefix else "", delimiter[1] if delimiter else "", models)


def _read_fields(
    kind: ast.ClassDef, prefix: str, delimiter: str, models: Mapping[str, ast.ClassDef]
) -> Iterator[EnvVariableUse]:
    """With a delimiter, a field that is one of the `models` has a variable for each field of that, as in DB__HOST."""
    models = {name: model for name, model in models.items() if model is not kind}
    for statement in kind.body:
        if not isinstance(statement, ast.AnnAssign) or "ClassVar" in ast.unparse(statement.annotation):
            continue
        key = dotted_name(statement.target)
        default = statement.value
        name = f"{prefix}{key}"
        if isinstance(default, ast.Call) and dotted_name(default.func).endswith("Field"):
            words = {word.arg: word.value for word in default.keywords}
            aliases = (read_constant(words.get(option)) for option in ("validation_alias", "alias", "env"))
            name = next(filter(None, aliases), name)
            default = next(iter(default.args), words.get("default") or words.get("default_factory"))
        is_required = default is None or read_constant(default) == "Ellipsis"
        annotation = ast.unparse(statement.annotation)
        model = models.get(re.sub(r"^Optional\[|\]$| \| None$|'", "", annotation)) if delimiter else None
        if model and (nested := list(_read_fields(model, name + delimiter, delimiter, models))):
            for use in nested:
                yield replace(use, keys=(key, *use.keys), is_required=use.is_required and is_required)
        elif _NAME.fullmatch(name.upper()) and key != "model_config":
            text = None if is_required else read_constant(default)
            yield EnvVariableUse(name.upper(), (key,), text, is_required, annotation)
