"""Reads a Procfile, and adapts its commands to machines with a read-only release."""

import re
from typing import Final

from flightmode.errors import ProjectUnfit
from flightmode.model.app.app_report import remove_beat_schedule
from flightmode.parts.app.project.draft import platform_files
from flightmode.parts.app.project.draft.compose_syntax import remove_comment
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.value_kinds import contains_secret
from flightmode.parts.app.project.rules.committed_files import ProjectFiles

_LINE: Final = re.compile(r"([\w.-]+)\s*:\s*(\S.*)")
_STEP: Final = re.compile(r"""((?:[^;&'"]|'[^']*'|"[^"]*")+?)\s*(?:&&|;)\s*""")
MIGRATES: Final = re.compile(r"\bmigrate\b|\bdb upgrade\b|\balembic\b.*\bupgrade\b")
_BUILDS: Final = re.compile(r"\b(collectstatic|compress|compilemessages|compile)\b")
_FOR_DEVELOPMENT: Final = re.compile(r"\brunserver|\bflask\b.* run\b|\bfastapi dev\b")
_RUNNER: Final = re.compile(r"(?<![\w/-])(?:poetry|pipenv|pdm|uv) run (?:--(?:frozen|no-\w+) )*")
_BUILDPACK: Final = re.compile(r"(?:\./)?(bin/start-[\w-]+) ")
_SCHEDULER_NAME: Final = re.compile(r"clock|beat|schedul|cron")
SCHEDULER: Final = re.compile(r"\bcelery\b.* (beat|-B|--beat)\b|taskiq scheduler|rqscheduler|runapscheduler")
_SCRIPT: Final = re.compile(r"(?:(?:/usr)?(?:/bin/)?(?:ba)?sh +)?([\w.][\w./-]*)")
_NEEDS_PATH: Final = re.compile(r"\bpython[\d.]* (-u )?\w\S*/\S+\.py|\b(alembic|django-admin) ")
_BINDS: Final = {
    "gunicorn": ("-b|--bind", "--bind 127.0.0.1:$PORT"),
    "hypercorn": ("-b|--bind", "--bind 127.0.0.1:$PORT"),
    "uvicorn": ("--host|--port", "--host 127.0.0.1 --port $PORT"),
    "granian": ("--host|--port", "--host 127.0.0.1 --port $PORT"),
    "fastapi": ("--host|--port", "--host 127.0.0.1 --port $PORT"),
    "daphne": ("-b|--bind|-p|--port", "--bind 127.0.0.1 --port $PORT"),
}
"""Each server's options that say where it listens, and what takes their place."""


def describe_procfile(project: ProjectFiles, draft: ProjectDescription) -> None:
    """Add the Procfile's web server, release command and workers."""
    processes = read_procfile(project)
    for name in [name for name, command in processes.items() if contains_secret(command)]:
        del processes[name]
        draft.left_out.append(
            f"the process {name} of the Procfile. Its command seems to contain a secret. "
            "Move that to the secrets file, and write the command into [app]."
        )
    if not processes:
        return
    draft.guesses.append(f"The Procfile gives these commands: {', '.join(processes)}.")
    if release := processes.pop("release", ""):
        # Migrations run with pipefail, and `yes` always ends with a broken pipe.
        release = re.sub(r"\b(yes\b[^|;&]*?)\s*\|(?!\|)", r"{ \1 || true; } |", release)
        draft.migrate.append(release)
    web = _extract_release_steps(_inline_start_script(project, processes.pop("web", ""), draft), draft)
    if sign := _FOR_DEVELOPMENT.search(web):
        draft.left_out.append(f"the process web of the Procfile, because it is for development: `{sign[0]}`.")
    elif web:
        draft.command = bind_to_localhost(web)
        warn_of_development_server(project, web, draft)
    for name, command in processes.items():
        add_worker(draft, name, command)
    _add_heroku_variables("\n".join([web, *draft.migrate, *processes.values()]), draft)


def warn_of_development_server(files: ProjectFiles, web: str, draft: ProjectDescription) -> None:
    """For a web command that is kept.  A file that also names a server for production may choose between them."""
    texts = {"the command": web}
    for path in filter(files.has_file, re.findall(r"[\w./-]+", web)):
        text = files.files[files.path_from_root(path)].decode(errors="replace")
        texts[path] = re.sub(r"(?m)^\s*#.*", "", text)
    if re.search(rf"\b({'|'.join(_BINDS)}|uwsgi|waitress)\b(?! dev)", "\n".join(texts.values())):
        return
    for place, text in texts.items():
        in_python = re.search(r"\bapp\w*\.run\(", text) if "flask" in text.lower() else None
        if sign := in_python if place.endswith(".py") else _FOR_DEVELOPMENT.search(text):
            draft.start_gaps.append(
                f"The Procfile starts a server for development: {place} has `{sign[0]}`. "
                "Write one for production, such as gunicorn, into app.command."
            )
            return


def describe_declared_server(project: ProjectFiles, draft: ProjectDescription) -> None:
    """Take the web server from a Dockerfile or a platform's file, if the Procfile has none."""
    if not draft.command and (server := platform_files.find_server_command(project)):
        draft.command = bind_to_localhost(server[1])
        draft.guesses.append(f"The web command comes from {server[0]}.")


def read_procfile(project: ProjectFiles) -> dict[str, str]:
    """Return each process type's command for a build from source.  Raises ProjectUnfit."""
    return {name: _remove_wrappers(project, command) for name, command in read_procfile_as_written(project).items()}


def read_procfile_as_written(project: ProjectFiles) -> dict[str, str]:
    """Return each process type's command.  Raises ProjectUnfit."""
    paths = (path for path in project.list_paths() if path.lower() in ("procfile", "procfile.txt"))
    path = next(paths, "Procfile")
    commands = dict[str, str]()
    text = re.sub(r"\\\n[ \t]*", "", project.read_text(path)).replace("\t", " ")
    for line in map(str.strip, text.replace("\xa0", " ").split("\n")):
        if not line or line.startswith(("#", "//")):
            continue
        if not (parts := _LINE.fullmatch(line)):
            raise ProjectUnfit(
                f"{path} has a line that is not NAME: COMMAND: {line}\n"
                "Write it like `web: gunicorn shop.wsgi`, and commit."
            )
        commands[parts[1].lower()] = remove_comment(parts[2])
    return commands


def add_worker(draft: ProjectDescription, name: str, command: str) -> None:
    """Add a worker.  A scheduler runs on one machine only."""
    name = re.sub(r"[^a-z0-9_]+", "-", name.lower())[:42].strip("-_") or "worker"
    command = remove_beat_schedule(command)
    keeps_file = re.search(r"\bcelery\b.* (beat|-B|--beat)\b[^;&|]*$", command)
    if keeps_file and not re.search(r" (-s|-S|--schedule|--scheduler)\b", command):
        # A file in the home would outlast a move, and repeat tasks when the worker comes back.
        command += " --schedule ${CELERY_BEAT_SCHEDULE:-$HOME/celerybeat-schedule}"
    draft.workers[name] = command
    if _SCHEDULER_NAME.search(name) or SCHEDULER.search(command):
        draft.run_once.append(name)
        draft.guesses.append(f"The worker {name} is a scheduler, so it runs on one machine only.")


def bind_to_localhost(web: str) -> str:
    """Return a server's command with the options that make it listen on 127.0.0.1:$PORT."""
    last = re.split(r"[;&|]", web)[-1]
    if re.search(r"\buwsgi ", last) and "die-on-term" not in last:
        # Otherwise uWSGI takes SIGTERM as an order to reload.
        return f"{web} --die-on-term"
    for server, (options, ours) in _BINDS.items():
        if re.search(rf"(^|[\s/]){server} ", last) and not re.search(r"sh -\w*c ", web):
            kept = re.sub(rf" +({options})([ =] *|(?=[\d:]))\S+| +--reload(?!\S)", "", last)
            return f"{web.removesuffix(last)}{kept} {ours}"
    return web.replace("0.0.0.0", "127.0.0.1")


def _remove_wrappers(project: ProjectFiles, command: str) -> str:
    """The release's packages are on the PATH, and the scripts of Heroku's buildpacks are absent."""
    command = _RUNNER.sub("", command)
    return _BUILDPACK.sub(lambda match: match[0] if project.has_file(match[1]) else "", command)


def _add_heroku_variables(commands: str, draft: ProjectDescription) -> None:
    """Heroku sets these.  Without the first, gunicorn and uvicorn start only one process."""
    if re.search(r"\b(gunicorn|uvicorn|WEB_CONCURRENCY)\b", commands):
        draft.environment["WEB_CONCURRENCY"] = "2"
    if _NEEDS_PATH.search(commands):
        draft.environment["PYTHONPATH"] = "."


def _inline_start_script(project: ProjectFiles, web: str, draft: ProjectDescription) -> str:
    """Return the commands of a start script that only migrates, builds, and starts the server."""
    script = _SCRIPT.fullmatch(web)
    if script is None or not project.has_file(script[1]):
        return web
    text = re.sub(r"\\\n\s*", "", project.read_text(script[1]))
    lines = [_remove_wrappers(project, remove_comment(line.strip())) for line in text.split("\n")]
    lines = [line for line in lines if line and not re.match(r"#|set -|echo [^>|;&]*$", line)]
    is_plain = not re.search(r"(?m)\$[\d@*(]|`|&$|^(if|for|while|until|case|cd|export) |^\w+=", "\n".join(lines))
    if lines and is_plain and all(MIGRATES.search(line) or _BUILDS.search(line) for line in lines[:-1]):
        draft.guesses.append(f"The commands of {script[1]} are used in place of that script.")
        return " && ".join(line.removeprefix("exec ") for line in lines)
    if any(MIGRATES.search(line) or "collectstatic" in line for line in lines):
        draft.guesses.append(
            f"{script[1]} migrates or builds at each start, on every machine, and the release is "
            "read-only. Write only its server into app.command, and the rest into app.migrate "
            "and app.build."
        )
    return web


def _extract_release_steps(web: str, draft: ProjectDescription) -> str:
    """Move migrations and builds out of the web command, which every machine runs at each start."""
    while (step := _STEP.match(web)) and (MIGRATES.search(step[1]) or _BUILDS.search(step[1])):
        key = "migrate"
        steps = draft.migrate
        if not MIGRATES.search(step[1]):
            key = "build"
            steps = draft.build
        steps.append(step[1])
        draft.guesses.append(f"`{step[1]}` has moved from the web command to app.{key}.")
        web = web[step.end() :]
    return web
