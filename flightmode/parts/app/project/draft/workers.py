"""Finds the background processes of a project that has no Procfile, and names work that nothing starts."""

import ast
import re
from collections.abc import Iterator

from flightmode.parts.app.project.draft import platform_files
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.flask_fastapi import find_import_root
from flightmode.parts.app.project.draft.procfile import add_worker
from flightmode.parts.app.project.draft.python_modules import ProjectModule, dotted_module_name, is_script_or_migration
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.shell_template import sh


def describe_workers(
    project: ProjectFiles, modules: dict[str, ProjectModule], packages: frozenset[str], found: ProjectDescription
) -> None:
    """Add the declared workers, or else Celery's, and the daemons of a uWSGI file."""
    applications = sorted(_find_celery(modules)) if "celery" in packages else []
    if services := platform_files.find_worker_commands(project):
        for name, command in services.items():
            add_worker(found, name, command)
    elif applications:
        *_, path, name = applications[0]
        target = f"{dotted_module_name(path, find_import_root(modules, path))}:{name}"
        celery = sh(t"celery --app {target}")
        add_worker(found, "celery", f"{celery} worker --loglevel INFO --concurrency 2")
        schedule = r"beat_?schedule|add_periodic_task|django_celery_beat"
        if any(re.search(schedule, each.text, re.IGNORECASE) for each in modules.values()):
            add_worker(found, "beat", f"{celery} beat --loglevel INFO")
    for command in _find_daemons(project):
        words = [each for each in command.split() if re.fullmatch(r"[a-z][\w-]*", each)]
        name = next((each for each in words if not each.startswith("python")), "daemon")
        add_worker(found, name if name not in found.workers else f"{name}-{len(found.workers)}", command)
    if found.workers:
        found.guesses.append(f"These workers were found: {', '.join(found.workers)}.")


def warn_of_unstarted_work(project: ProjectFiles, packages: frozenset[str], found: ProjectDescription) -> None:
    """`deploy` sees neither a queue that is first used in a request, nor another system's schedule."""
    if not found.workers and packages & {"celery", "rq", "django-rq", "dramatiq", "huey", "arq"}:
        found.lacks_worker = "The project has a task queue. Add its worker to [app.workers]."
    named = [e for e in project.list_paths() if re.search(r"[./](timer|cron|crontab)$|/cron\.(d/|yaml)", f"/{e}")]
    named += (e for e in ("app.json", "render.yaml") if re.search(r'"cron"\s*:|type: *cron', project.read_text(e)))
    if named := named + sorted(packages & {"django-cron", "django-crontab"}):
        which = ", ".join(named[:3]) + (f" and {len(named) - 3} more" if named[3:] else "")
        found.lacks_jobs = (
            f"The schedules of {which} don't run here. Add those you need to [jobs]: docs/how-to/jobs.md."
        )


def _find_celery(modules: dict[str, ProjectModule]) -> Iterator[tuple[bool, int, str, str]]:
    """Yield each Celery application.  One in a module that also makes Flask's sorts first."""
    for module in (each for each in modules.values() if "celery" in each.text.lower()):
        if is_script_or_migration(module):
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


def _find_daemons(project: ProjectFiles) -> list[str]:
    for path in (each for each in project.list_paths() if re.search(r"uwsgi[^/]*\.ini$", each)):
        always = re.sub(r"(?ms)^\s*if-.*?^\s*endif", "", project.read_text(path))
        if commands := re.findall(r"(?m)^\s*attach-daemon\s*=\s*(\S.*?)\s*$", always):
            return [re.sub(r"^\./(\S+\.py)", r"python \1", each) for each in commands]
    return []
