"""Finds the background processes of a project that has no Procfile."""

import ast
import re
from collections.abc import Iterator
from shlex import quote

from flightmode.parts.app.project.describe import declared
from flightmode.parts.app.project.describe.description import Description
from flightmode.parts.app.project.describe.flask_fastapi import find_import_root
from flightmode.parts.app.project.describe.modules import Module, is_tool, name_module
from flightmode.parts.app.project.describe.procfile import add_worker
from flightmode.parts.app.project.files import Project


def describe_workers(
    project: Project, modules: dict[str, Module], packages: frozenset[str], found: Description
) -> None:
    """Add the declared workers, or else Celery's, and the daemons of a uWSGI file."""
    applications = sorted(_find_celery(modules)) if "celery" in packages else []
    if services := declared.find_workers(project):
        for name, command in services.items():
            add_worker(found, name, command)
    elif applications:
        *_, path, name = applications[0]
        target = f"{name_module(path, find_import_root(modules, path))}:{name}"
        celery = f"celery --app {quote(target)}"
        add_worker(found, "celery", f"{celery} worker --loglevel INFO --concurrency 2")
        schedule = r"beat_?schedule|add_periodic_task|django_celery_beat"
        if any(re.search(schedule, each.text, re.IGNORECASE) for each in modules.values()):
            add_worker(found, "beat", f"{celery} beat --loglevel INFO")
    elif packages & {"celery", "rq", "django-rq", "dramatiq", "huey", "arq"}:
        found.guesses.append("The project has a task queue. Add its worker to [app.workers].")
    for command in _find_daemons(project):
        words = [each for each in command.split() if re.fullmatch(r"[a-z][\w-]*", each)]
        name = next((each for each in words if not each.startswith("python")), "daemon")
        add_worker(
            found, name if name not in found.workers else f"{name}-{len(found.workers)}", command
        )
    if found.workers:
        found.guesses.append(f"These workers were found: {', '.join(found.workers)}.")


def _find_celery(modules: dict[str, Module]) -> Iterator[tuple[bool, int, str, str]]:
    """Yield each Celery application.  One in a module that also makes Flask's sorts first."""
    for module in (each for each in modules.values() if "celery" in each.text.lower()):
        if is_tool(module):
            continue
        values = {name: ast.unparse(value) for name, value in module.list_assignments()}
        made = r"[\w.]*(Celery|celery\w*)\(|.*\['celery'\]$|\w+\.celery$"
        names = [name for name, code in values.items() if re.match(made, code)]
        has_flask = any(re.match(r"[\w.]*(create|make)_app\(", code) for code in values.values())
        if has_flask:
            imports = (e for e in module.tree.body if isinstance(e, ast.ImportFrom))
            imported = (each.asname or each.name for line in imports for each in line.names)
            names += (each for each in imported if each in ("celery", "celery_app"))
        yield from ((not has_flask, module.path.count("/"), module.path, e) for e in names[:1])


def _find_daemons(project: Project) -> list[str]:
    for path in (each for each in project.list_paths() if re.search(r"uwsgi[^/]*\.ini$", each)):
        always = re.sub(r"(?ms)^\s*if-.*?^\s*endif", "", project.read_text(path))
        if commands := re.findall(r"(?m)^\s*attach-daemon\s*=\s*(\S.*?)\s*$", always):
            return [re.sub(r"^\./(\S+\.py)", r"python \1", each) for each in commands]
    return []
