"""Finds the background processes of a project that has no Procfile, and names work that nothing starts."""

import ast
import re
from collections.abc import Iterator
from typing import Final

from flightmode.parts.app.project.draft import platform_files
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.flask_fastapi import find_import_root
from flightmode.parts.app.project.draft.procfile import add_worker
from flightmode.parts.app.project.draft.python_modules import ProjectModule, dotted_module_name, is_script_or_migration
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.shell_template import sh

_QUEUES: Final = frozenset(
    ("celery", "rq", "django-rq", "dramatiq", "huey", "arq", "taskiq", "procrastinate", "django-q2", "saq")
)
_STARTS_WORKER: Final = re.compile(
    r"\b(celery|taskiq|procrastinate)\b.* worker\b|\b(rq ?worker|dramatiq|run_huey|huey_consumer|arq|qcluster|saq)\b"
)


def describe_workers(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], draft: ProjectDescription
) -> None:
    """Add the declared workers, or else Celery's, and the daemons of a uWSGI file."""
    applications = sorted(_find_celery(modules)) if "celery" in packages else []
    if services := platform_files.find_worker_commands(project):
        for name, command in services.items():
            add_worker(draft, name, command)
    elif applications:
        *_, path, name = applications[0]
        target = f"{dotted_module_name(path, find_import_root(modules, path))}:{name}"
        celery = sh(t"celery --app {target}")
        add_worker(draft, "celery", f"{celery} worker --loglevel INFO --concurrency 2")
        schedule = r"beat_?schedule|add_periodic_task|django_celery_beat"
        if any(re.search(schedule, module.text, re.IGNORECASE) for module in modules.values()):
            add_worker(draft, "beat", f"{celery} beat --loglevel INFO")
    for command in _find_daemons(project):
        words = [word for word in command.split() if re.fullmatch(r"[a-z][\w-]*", word)]
        name = next((word for word in words if not word.startswith("python")), "daemon")
        add_worker(draft, name if name not in draft.workers else f"{name}-{len(draft.workers)}", command)
    if draft.workers:
        draft.guesses.append(f"These workers were found: {', '.join(draft.workers)}.")


def warn_of_unstarted_work(
    project: ProjectFiles, packages: frozenset[str], draft: ProjectDescription, start: str = ""
) -> None:
    """`deploy` sees neither a queue that is first used in a request, nor another system's schedule.

    `start` is the text of an image's start script, which may start the worker itself.
    """
    if (queues := sorted(packages & _QUEUES)) and not draft.workers and not _STARTS_WORKER.search(start):
        draft.lacks_worker = (
            f"The project has a task queue: {', '.join(queues)}. Add its worker to [app.workers]. "
            "If it has a scheduler, add that too, and list it in app.run_once."
        )
    named = [
        path for path in project.list_paths() if re.search(r"[./](timer|cron|crontab)$|/cron\.(d/|yaml)", f"/{path}")
    ]
    named += (
        path for path in ("app.json", "render.yaml") if re.search(r'"cron"\s*:|type: *cron', project.read_text(path))
    )
    if named := named + sorted(packages & {"django-cron", "django-crontab"}):
        which = ", ".join(named[:3]) + (f" and {len(named) - 3} more" if named[3:] else "")
        unless = f", unless the worker {draft.run_once[0]} runs them" if draft.run_once else ""
        draft.lacks_jobs = (
            f"The schedules of {which} don't run here{unless}. Add those you need to [jobs]: docs/how-to/jobs.md."
        )


def _find_celery(modules: dict[str, ProjectModule]) -> Iterator[tuple[bool, int, str, str]]:
    """Yield each Celery application.  One in a module that also makes Flask's sorts first."""
    for module in (module for module in modules.values() if "celery" in module.text.lower()):
        if is_script_or_migration(module):
            continue
        values = {name: ast.unparse(value) for name, value in module.list_assignments()}
        creates_celery = r"[\w.]*(Celery|celery\w*)\(|.*\['celery'\]$|\w+\.celery$"
        names = [name for name, code in values.items() if re.match(creates_celery, code)]
        has_flask = any(re.match(r"[\w.]*(create|make)_app\(", code) for code in values.values())
        if has_flask:
            imports = (statement for statement in module.tree.body if isinstance(statement, ast.ImportFrom))
            imported = (alias.asname or alias.name for line in imports for alias in line.names)
            names += (name for name in imported if name in ("celery", "celery_app"))
        yield from ((not has_flask, module.path.count("/"), module.path, name) for name in names[:1])


def _find_daemons(project: ProjectFiles) -> list[str]:
    for path in (path for path in project.list_paths() if re.search(r"uwsgi[^/]*\.ini$", path)):
        always = re.sub(r"(?ms)^\s*if-.*?^\s*endif", "", project.read_text(path))
        if commands := re.findall(r"(?m)^\s*attach-daemon\s*=\s*(\S.*?)\s*$", always):
            return [re.sub(r"^\./(\S+\.py)", r"python \1", command) for command in commands]
    return []
