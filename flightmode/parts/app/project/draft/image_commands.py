"""Drafts the commands and the port for an image, and names what its start does that can't work here."""

import re
from collections.abc import Mapping
from typing import Final

from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.parts.app.project.draft.choose_dockerfile import ProjectImage
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.env_variables import EnvVariableUse
from flightmode.parts.app.project.draft.procfile import add_worker, bind_to_localhost, read_procfile
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.dockerfile import format_command

_SERVER: Final = re.compile(r"\b(gunicorn|uvicorn|hypercorn|daphne|granian|fastapi run|uwsgi|waitress-serve) .*")
_LISTENS: Final = re.compile(r"(?:\s(?:-b|--bind|--listen|--http|--http-socket)[ =]\S*:|\s--port[ =])['\"]?(\d{2,5})\b")
_PORT_VARIABLE: Final = re.compile(r"\$\{?PORT\b")
_MIGRATES: Final = re.compile(
    r"(manage\.py|django-admin) migrate\b|\bdb upgrade\b|\balembic\b.*\bupgrade\b|\bdb:migrate"
)
_WRITES: Final = re.compile(r"\b(collectstatic|compilemessages)\b")
_PLAIN_PROGRAM: Final = re.compile(r"(?<![^\s])(python|flask|celery|alembic|gunicorn|uvicorn)(?= )")


def read_start_text(image: ProjectImage) -> str:
    """Return the command that starts the image, behind the scripts that it names."""
    command = image.start_command
    if _lacks_command(image) or image.find_development_sign(command):
        command = f"{format_command(image.stage.entrypoint)} {image.declared.web_command}"
    return "\n".join((*image.read_scripts(command).values(), command))


def list_script_variables(image: ProjectImage) -> list[EnvVariableUse]:
    """Return the variables that the start reads, such as the host of the database for which it waits."""
    return [EnvVariableUse(name) for name in re.findall(r"\$\{?([A-Z][A-Z0-9_]+)", read_start_text(image))]


def describe_declared_processes(project: ProjectFiles, image: ProjectImage, draft: ProjectDescription) -> None:
    """Add the workers and the migration of the file that names the image, or else those of the Procfile."""
    workers = image.declared.workers
    release = image.declared.release_command
    if not workers and not release and is_project_in_workdir(project, image):
        workers = read_procfile(project)
        workers.pop("web", "")
        release = workers.pop("release", "")
    for name, command in workers.items():
        add_worker(draft, name, command)
    if release:
        draft.migrate.append(release)


def is_project_in_workdir(project: ProjectFiles, image: ProjectImage) -> bool:
    """Whether paths from the project's directory hold in the image.  A list of packages is often copied apart."""
    sources = (path for path in project.list_paths() if not path.endswith((".txt", ".toml", ".lock", ".json")))
    return any(map(image.files.has_file, sources))


def adapt_commands(image: ProjectImage, draft: ProjectDescription) -> None:
    """Replace what the readers have guessed for a build from source."""
    stage = image.stage
    guessed_server = _reach_programs(image, draft.command)
    draft.command = IMAGE_COMMAND
    if _lacks_command(image):
        draft.command = image.declared.web_command or guessed_server or IMAGE_COMMAND
        if draft.command == IMAGE_COMMAND:
            draft.start_gaps.append(
                f"{image.declared.dockerfile} has no CMD. Unless its base image starts your web server, "
                "write that into app.command."
            )
    elif image.declared.web_command and image.find_development_sign(image.start_command):
        draft.command = image.declared.web_command
    draft.migrate = [_reach_programs(image, command) for command in draft.migrate]
    draft.workers = {name: _reach_programs(image, command) for name, command in draft.workers.items()}
    for name in ("PYTHONPATH", "FLASK_APP"):
        if name in stage.env:
            draft.environment.pop(name, None)
    entrypoint = format_command(stage.entrypoint)
    has_commands = draft.migrate or draft.workers
    if has_commands and stage.entrypoint[1:2] != ("-c",) and _SERVER.search(f"{entrypoint} "):
        # Each command would become that server's arguments.
        draft.entrypoint = []
        draft.command = image.start_command
        draft.guesses.append("The ENTRYPOINT is the web server. It moves to app.command, so that other commands run.")
    _describe_static(image, draft)
    _warn_of_start(image, draft)
    if not draft.migrate:
        draft.guesses.append("Left to you: app.migrate, if the application has migrations.")


def _lacks_command(image: ProjectImage) -> bool:
    """An ENTRYPOINT that only prepares and then runs its arguments starts nothing by itself."""
    if image.stage.cmd:
        return False
    entrypoint = format_command(image.stage.entrypoint)
    script = "\n".join(image.read_scripts(entrypoint).values())
    is_wrapper = re.search(r'(?m)^\s*(exec )?"?\$\{?@', script) and not _SERVER.search(script)
    return not entrypoint or bool(is_wrapper) or bool(re.fullmatch(r"\S*(tini|dumb-init)( --)?", entrypoint))


def _reach_programs(image: ProjectImage, command: str) -> str:
    """Call Python's programs as the image's own start does, where they may not be on the PATH."""
    start = read_start_text(image)
    if re.search(r"\b(poetry|pipenv|pdm|uv) run |/bin/", command):
        return command
    if runner := re.search(r"\b(poetry|pipenv|pdm|uv) run\b", start):
        # The image is read-only, so uv can't bring the environment up to date.
        prefix = "uv run --no-sync " if runner[1] == "uv" else f"{runner[0]} "
    elif folder := re.search(r"([\w./-]*env/bin)/\w", start):
        prefix = "" if folder[1] in image.stage.env.get("PATH", "").split(":") else f"{folder[1]}/"
    else:
        prefix = ""
    steps = command.split(" && ")
    return " && ".join(prefix + step if _PLAIN_PROGRAM.match(step) else step for step in steps)


def _describe_static(image: ProjectImage, draft: ProjectDescription) -> None:
    """Keep the static folders only if the image has them."""
    collecting = [command for command in draft.build if re.search("collectstatic|digest compile", command)]
    runs = [run for stage in image.stage.list_needed_stages() for run in stage.runs]
    built = "\n".join((*runs, *(text for run in runs for text in image.read_scripts(run).values())))
    if collecting and not re.search("collectstatic|digest compile", built):
        build = " && ".join(_reach_programs(image, command) for command in draft.build)
        folders = "".join(f', and "{url}" = "{folder}" into [app.static]' for url, folder in draft.static.items())
        draft.lacks_static = (
            f"{image.declared.dockerfile} does not collect the static files, so the site will have no CSS. "
            f'Write build = "{build}" into [app]{folders}.'
        )
        draft.static = {}
    draft.build = []


def _warn_of_start(image: ProjectImage, draft: ProjectDescription) -> None:
    start = read_start_text(image)
    deeds = []
    if _MIGRATES.search(start):
        deeds.append("migrates, which every machine would do at each start")
    if writes := _WRITES.search(start):
        deeds.append(f"runs {writes[0]}, but the image is read-only")
    if not deeds:
        return
    server = _suggest_server(start)
    remedy = f"Write command = {server!r} into [app]" if server else "Write only its web server into app.command"
    entrypoint = format_command(image.stage.entrypoint)
    prepared = "\n".join((entrypoint, *image.read_scripts(entrypoint).values()))
    if _MIGRATES.search(prepared) or _WRITES.search(prepared):
        remedy += ", and entrypoint = [] into [app.image]"
    draft.start_gaps.append(f"The image's start {', and '.join(deeds)}. {remedy}.")


def _suggest_server(start: str) -> str:
    """Return the start's server, as it listens on $PORT.  It is empty if that is unclear."""
    lines = [line for line in re.split(r"\n|&&|;", start) if _SERVER.search(line) and "echo " not in line]
    return bind_to_localhost(lines[0].strip().removeprefix("exec ")) if len(lines) == 1 else ""


def describe_port(image: ProjectImage, own_ports: Mapping[int, str], draft: ProjectDescription) -> None:
    """Set `entry.port` to the image's, or say why it can't be.  `own_ports` has the key of each of Flightmode's."""
    path = image.declared.dockerfile
    start = read_start_text(image) if draft.command == IMAGE_COMMAND else draft.command
    start = "\n".join((start, *image.read_scripts(draft.command).values()))
    server = "\n".join(match[0] for match in _SERVER.finditer(start))
    fixed = [int(port) for port in _LISTENS.findall(server) if int(port) < 2**16]
    ports = [port for port in image.stage.ports if port in fixed] or fixed or list(image.stage.ports)
    usable = [port for port in ports if port >= 1024 and port not in own_ports]
    if usable:
        draft.port = usable[0]
        source = f"{path} exposes" if draft.port in image.stage.ports else "its web server listens on"
        draft.guesses.append(f"entry.port is {draft.port}, because {source} that port.")
    elif _PORT_VARIABLE.search(start):
        return
    elif not ports:
        draft.guesses.append(
            f"{path} exposes no port. Its web server must listen on entry.port, which it gets as $PORT."
        )
    else:
        why = f"is Flightmode's {own_ports[ports[0]]}" if ports[0] >= 1024 else "is below 1024, and so needs root"
        suggested = _suggest_server(start)
        remedy = f"write command = {suggested!r} into [app]" if "$PORT" in suggested else "see to it in app.command"
        draft.start_gaps.append(
            f"The image's port {ports[0]} {why}. Its web server must listen on entry.port, which it gets as $PORT: "
            f"{remedy}, or change {path}."
        )


def list_build_options(image: ProjectImage) -> list[str]:
    """Return `app.image.options`."""
    options = ["--target", image.declared.target] if image.declared.target else []
    for name, value in image.declared.arguments.items():
        options += ["--build-arg", f"{name}={value}"]
    return options
