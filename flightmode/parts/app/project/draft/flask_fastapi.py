"""Describes a Flask or FastAPI project: its application object and its migrations."""

import ast
import posixpath
import re
from collections.abc import Iterator
from typing import Final

from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django import build_asgi_command, build_wsgi_command
from flightmode.parts.app.project.draft.frontend import note_empty_folder
from flightmode.parts.app.project.draft.python_modules import (
    ProjectModule,
    dotted_module_name,
    dotted_name,
    is_script_or_migration,
    read_constant,
)
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.shell_template import sh

_CLASSES: Final = {"Flask": "Flask", "APIFlask": "Flask", "FastAPI": "FastAPI"}
_USUAL_FILES: Final = ("wsgi", "asgi", "main", "app", "application", "autoapp", "run", "server")
_START_SCRIPTS: Final = ("scripts/prestart.sh", "prestart.sh")


def describe_flask_or_fastapi(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], found: ProjectDescription
) -> None:
    """Add the server and the migration, if the project has such an application."""
    served = {path: each for path, each in modules.items() if not is_script_or_migration(each)}
    factories = dict(_find_app_factories(served))
    candidates = [
        *sorted(_find_app_objects(served, factories), key=lambda each: _rank_file(each[0])),
        *((path, f"{name}()", kind) for name, (path, kind, is_bare) in factories.items() if is_bare),
    ]
    # The application that the project's own command names comes first.
    candidates.sort(key=lambda each: f"{dotted_module_name(each[0])}:{each[1]}" not in found.command)
    if candidates:
        path, name, kind = candidates[0]
        root = find_import_root(modules, path)
        target = f"{dotted_module_name(path, root)}:{name}"
        if kind == "FastAPI":
            tool = find_nested_table(project.read_toml("pyproject.toml"), "tool", "fastapi")
            target = str(tool.get("entrypoint", target))
        found.guesses.append(f"This is a {kind} project, with the application {target}.")
        found.environment |= {"PYTHONPATH": root} if root else {}
        found.environment |= {"FLASK_APP": target} if kind == "Flask" else {}
        found.command = found.command or _build_server_command(kind, target)
        if kind == "Flask":
            _describe_static(project, served, packages, found)
    if not found.migrate:
        _describe_migration(project, modules, packages, found)


def _describe_static(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], found: ProjectDescription
) -> None:
    """Flask serves its own files.  Only names with a digest change from release to release."""
    makers = (each for each in modules.values() if "Flask(" in each.text)
    calls = ((m, e) for m in makers for e in ast.walk(m.tree) if _detect_framework(e) == "Flask")
    module, call = next(calls, (None, None))
    if module is None or not isinstance(call, ast.Call):
        return
    given = {each.arg: read_constant(each.value) for each in call.keywords}
    has_digest = "flask-static-digest" in packages
    if has_digest and not any("digest" in each for each in found.build):
        found.build.append("flask digest compile")
    named = given.get("static_folder", "static") or "/"
    folder = posixpath.normpath(posixpath.join(posixpath.dirname(module.path), named))
    if folder.startswith(("/", ".")):
        return
    if "static_folder" in given:
        note_empty_folder(project, folder, found)
    url = (given.get("static_url_path", posixpath.basename(folder)) or "").strip("/")
    if has_digest and url:
        found.static[f"/{url}/"] = folder
    elif has_digest:
        found.guesses.append(
            f"The files of {folder} have no URL prefix. So that none is missing during a deploy, "
            f'name each of its folders in [app.static], like "/css/" = "{folder}/css".'
        )


def _build_server_command(kind: str, target: str) -> str:
    if kind == "Flask":
        return build_wsgi_command(target)
    return build_asgi_command(target.removesuffix("()")) + " --factory" * target.endswith("()")


def find_import_root(modules: dict[str, ProjectModule], path: str) -> str:
    """Return the folder that must be on Python's path, if that is not the project's own."""
    top = path.partition("/")[0]
    is_imported = any(re.search(rf"(?m)^(from|import) {re.escape(top)}\b", e.text) for e in modules.values())
    return "" if "/" not in path or is_imported or f"{top}/__init__.py" in modules else top


def _rank_file(path: str) -> tuple[int, int]:
    stem = posixpath.basename(path).removesuffix(".py")
    return path.count("/"), (*_USUAL_FILES, stem).index(stem)


def _detect_framework(node: ast.AST) -> str:
    called = dotted_name(node.func) if isinstance(node, ast.Call) else ""
    return _CLASSES.get(called.rpartition(".")[2], "")


def _find_app_factories(modules: dict[str, ProjectModule]) -> Iterator[tuple[str, tuple[str, str, bool]]]:
    """Yield each factory of an application: its file, kind, and if a bare call works."""
    for module in modules.values():
        for node in module.tree.body if any(each in module.text for each in _CLASSES) else ():
            if not isinstance(node, ast.FunctionDef):
                continue
            if kind := next(filter(None, map(_detect_framework, ast.walk(node))), ""):
                yield node.name, (module.path, kind, len(node.args.args) == len(node.args.defaults))


def _find_app_objects(
    modules: dict[str, ProjectModule], factories: dict[str, tuple[str, str, bool]]
) -> Iterator[tuple[str, str, str]]:
    """Yield the file, the name and the kind of each application that a module holds."""
    for module in modules.values():
        if "celery" in posixpath.basename(module.path):
            continue
        if not any(each in module.text for each in (*_CLASSES, *factories)):
            continue
        for name, value in module.list_assignments():
            called = dotted_name(getattr(value, "func", None)).rpartition(".")[2]
            kind = factories[called][1] if called in factories else _detect_framework(value)
            if kind and not _is_under_main_guard(module, value):
                yield module.path, name, kind


def _is_under_main_guard(module: ProjectModule, node: ast.AST) -> bool:
    tests = (each.test for each in module.list_ancestors(node) if isinstance(each, ast.If))
    return any("__name__ ==" in ast.unparse(each) for each in tests)


def _describe_migration(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], found: ProjectDescription
) -> None:
    configs = [each for each in project.list_paths() if posixpath.basename(each) == "alembic.ini"]
    scripts = [each for each in modules.values() if each.path.endswith("/env.py")]
    scripts = [each for each in scripts if "alembic" in each.text]
    if script := next(filter(project.has_file, _START_SCRIPTS), ""):
        found.migrate.append(f"bash {script}")
        found.environment.setdefault("PYTHONPATH", ".")
    elif scripts and "flask-migrate" in packages and "current_app" in scripts[0].text:
        folder = posixpath.dirname(scripts[0].path)
        option = t"" if folder == "migrations" else t" --directory {folder}"
        found.migrate.append(sh(t"flask db upgrade{option}"))
    elif scripts:
        is_usual = not configs or "alembic.ini" in configs
        option = t"" if is_usual else t" -c {configs[0]}"
        found.migrate.append(sh(t"python -m alembic{option} upgrade head"))
        found.guesses.append(
            f"The draft assumes that {scripts[0].path} uses the application's database, not one in alembic.ini."
        )
    else:
        found.guesses.append("No migrations were found. If there are some, set app.migrate.")
