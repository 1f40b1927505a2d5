"""Describes a Flask or FastAPI project: its application object and its migrations."""

import ast
import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass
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


@dataclass(frozen=True, slots=True)
class _AppFactory:
    """A function that creates an application."""

    path: str
    framework: str
    needs_no_arguments: bool


@dataclass(frozen=True, slots=True)
class _AppCandidate:
    """An application that a server could load."""

    path: str
    expression: str
    """A variable's name, or the call of a factory."""
    framework: str


def describe_flask_or_fastapi(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], draft: ProjectDescription
) -> None:
    """Add the server and the migration, if the project has such an application."""
    served = {path: module for path, module in modules.items() if not is_script_or_migration(module)}
    factories = dict(_find_app_factories(served))
    candidates = [
        *sorted(_find_app_objects(served, factories), key=lambda candidate: _rank_file(candidate.path)),
        *(
            _AppCandidate(factory.path, f"{name}()", factory.framework)
            for name, factory in factories.items()
            if factory.needs_no_arguments
        ),
    ]
    # The application that the project's own command names comes first.
    candidates.sort(
        key=lambda candidate: f"{dotted_module_name(candidate.path)}:{candidate.expression}" not in draft.command
    )
    if candidates:
        application = candidates[0]
        framework = application.framework
        root = find_import_root(modules, application.path)
        target = f"{dotted_module_name(application.path, root)}:{application.expression}"
        if framework == "FastAPI":
            tool = find_nested_table(project.read_toml("pyproject.toml"), "tool", "fastapi")
            target = str(tool.get("entrypoint", target))
        draft.guesses.append(f"This is a {framework} project, with the application {target}.")
        draft.environment |= {"PYTHONPATH": root} if root else {}
        draft.environment |= {"FLASK_APP": target} if framework == "Flask" else {}
        draft.command = draft.command or _build_server_command(framework, target)
        if framework == "Flask":
            _describe_static(project, served, packages, draft)
    if not draft.migrate:
        _describe_migration(project, modules, packages, draft)


def find_import_root(modules: dict[str, ProjectModule], path: str) -> str:
    """Return the folder that must be on Python's path, if that is not the project's own."""
    top = path.partition("/")[0]
    is_imported = any(re.search(rf"(?m)^(from|import) {re.escape(top)}\b", module.text) for module in modules.values())
    return "" if "/" not in path or is_imported or f"{top}/__init__.py" in modules else top


def _find_app_factories(modules: dict[str, ProjectModule]) -> Iterator[tuple[str, _AppFactory]]:
    """Yield each factory with its function's name."""
    for module in modules.values():
        for node in module.tree.body if any(class_name in module.text for class_name in _CLASSES) else ():
            if not isinstance(node, ast.FunctionDef):
                continue
            if framework := next(filter(None, map(_detect_framework, ast.walk(node))), ""):
                yield node.name, _AppFactory(module.path, framework, len(node.args.args) == len(node.args.defaults))


def _find_app_objects(modules: dict[str, ProjectModule], factories: dict[str, _AppFactory]) -> Iterator[_AppCandidate]:
    """Yield each application that a module assigns to a variable."""
    for module in modules.values():
        if "celery" in posixpath.basename(module.path):
            continue
        if not any(marker in module.text for marker in (*_CLASSES, *factories)):
            continue
        for name, value in module.list_assignments():
            called = dotted_name(getattr(value, "func", None)).rpartition(".")[2]
            framework = factories[called].framework if called in factories else _detect_framework(value)
            if framework and not _is_under_main_guard(module, value):
                yield _AppCandidate(module.path, name, framework)


def _detect_framework(node: ast.AST) -> str:
    called = dotted_name(node.func) if isinstance(node, ast.Call) else ""
    return _CLASSES.get(called.rpartition(".")[2], "")


def _is_under_main_guard(module: ProjectModule, node: ast.AST) -> bool:
    tests = (ancestor.test for ancestor in module.list_ancestors(node) if isinstance(ancestor, ast.If))
    return any("__name__ ==" in ast.unparse(test) for test in tests)


def _rank_file(path: str) -> tuple[int, int]:
    stem = posixpath.basename(path).removesuffix(".py")
    return path.count("/"), (*_USUAL_FILES, stem).index(stem)


def _build_server_command(framework: str, target: str) -> str:
    if framework == "Flask":
        return build_wsgi_command(target)
    return build_asgi_command(target.removesuffix("()")) + " --factory" * target.endswith("()")


def _describe_static(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], draft: ProjectDescription
) -> None:
    """Flask serves its own files.  Only names with a digest change from release to release."""
    makers = (module for module in modules.values() if "Flask(" in module.text)
    calls = ((maker, node) for maker in makers for node in ast.walk(maker.tree) if _detect_framework(node) == "Flask")
    module, call = next(calls, (None, None))
    if module is None or not isinstance(call, ast.Call):
        return
    given = {keyword.arg: read_constant(keyword.value) for keyword in call.keywords}
    has_digest = "flask-static-digest" in packages
    if has_digest and not any("digest" in command for command in draft.build):
        draft.build.append("flask digest compile")
    named = given.get("static_folder", "static") or "/"
    folder = posixpath.normpath(posixpath.join(posixpath.dirname(module.path), named))
    if folder.startswith(("/", ".")):
        return
    if "static_folder" in given:
        note_empty_folder(project, folder, draft)
    url = (given.get("static_url_path", posixpath.basename(folder)) or "").strip("/")
    if has_digest and url:
        draft.static[f"/{url}/"] = folder
    elif has_digest:
        draft.guesses.append(
            f"The files of {folder} have no URL prefix. So that none is missing during a deploy, "
            f'name each of its folders in [app.static], like "/css/" = "{folder}/css".'
        )


def _describe_migration(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], draft: ProjectDescription
) -> None:
    configs = [path for path in project.list_paths() if posixpath.basename(path) == "alembic.ini"]
    scripts = [module for module in modules.values() if module.path.endswith("/env.py")]
    scripts = [module for module in scripts if "alembic" in module.text]
    if script := next(filter(project.has_file, _START_SCRIPTS), ""):
        draft.migrate.append(f"bash {script}")
        draft.environment.setdefault("PYTHONPATH", ".")
    elif scripts and "flask-migrate" in packages and "current_app" in scripts[0].text:
        folder = posixpath.dirname(scripts[0].path)
        option = t"" if folder == "migrations" else t" --directory {folder}"
        draft.migrate.append(sh(t"flask db upgrade{option}"))
    elif scripts:
        is_usual = not configs or "alembic.ini" in configs
        option = t"" if is_usual else t" -c {configs[0]}"
        draft.migrate.append(sh(t"python -m alembic{option} upgrade head"))
        draft.guesses.append(
            f"The draft assumes that {scripts[0].path} uses the application's database, not one in alembic.ini."
        )
    else:
        draft.guesses.append("No migrations were found. If there are some, set app.migrate.")
