"""Drafts the commands and the port for an image.  Each command is one that the project declares, as it is written."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.parts.app.project.draft.choose_dockerfile import ProjectImage
from flightmode.parts.app.project.draft.declarations import Declarations
from flightmode.parts.app.project.draft.declared_processes import SERVER, Process
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.env_variables import EnvVariableUse
from flightmode.parts.app.project.draft.procfile import add_worker, warn_of_development_server
from flightmode.parts.app.project.draft.value_kinds import contains_secret, is_secret
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.dockerfile import format_command, split_words

RUNS_ARGUMENTS: Final = re.compile(
    r'(?m)^\s*(exec )?((\S*/)?(gosu|su-exec) \S+ |(poetry|uv|pipenv|pdm) run )*"?\$\{?[@*]\}?"?(?![^\s;])'
)
"""A script's line that starts its arguments.  On the machine, `release/check/probe/entrypoint.py` judges that."""
_LISTENS: Final = re.compile(r"(?:\s(?:-b|--bind|--listen|--http|--http-socket)[ =]\S*:|\s--port[ =])['\"]?(\d{2,5})\b")
_STARTS_PROXY: Final = re.compile(r"(?m)(^|[;&])\s*(exec |service )?(/\S*/)?(nginx|caddy)(?![\w./-])")
_PORT_VARIABLE: Final = re.compile(r"\$\{?PORT\b")
_KEYS: Final = {"web": "app.command", "worker": "[app.workers]", "release": "app.migrate"}


def describe_processes(
    project: ProjectFiles, image: ProjectImage, declared: Declarations, draft: ProjectDescription
) -> list[Process]:
    """Set the commands, and return the processes that they come from.  For each role, the first file decides."""
    carried = list[Process]()
    for process in declared.processes:
        rivals = [other for other in carried if other.role == process.role and other.source != process.source]
        if any(other.command == process.command for other in rivals):
            continue
        objection = _find_objection(project, image, process)
        if rivals and not image.find_development_sign(process.command):
            objection = f"{rivals[0].source} takes precedence"
        if process.role == "web" and (host := _find_awaited_host(image, process.command, declared.hosts)):
            draft.guesses.append(f"The command of {process.label} waits for {host}. The image's CMD runs without that.")
            process = replace(process, command="")
        if objection:
            draft.left_out.append(f"{process.label}, because {objection}. If you need it, use {_KEYS[process.role]}.")
        else:
            carried.append(process)
    draft.command = IMAGE_COMMAND
    for process in _apply_entrypoints(image, carried, draft):
        if process.role == "web":
            is_the_images = process.command in ("", format_command(image.stage.cmd)) and draft.entrypoint is None
            draft.command = IMAGE_COMMAND if is_the_images else process.command
            if process.source == "the Procfile":
                warn_of_development_server(image.files, process.command, draft)
        elif process.role == "release":
            draft.migrate.append(process.command)
        else:
            add_worker(draft, process.name, process.command)
    if draft.command == IMAGE_COMMAND and _lacks_command(image):
        draft.start_gaps.append(
            f"{image.declared.dockerfile} has no CMD. Unless its base image starts your web server, "
            "write that into app.command."
        )
    return carried


def _find_objection(project: ProjectFiles, image: ProjectImage, process: Process) -> str:
    entrypoint = process.service.entrypoint if process.service else None
    if contains_secret(f"{entrypoint or ''} {process.command}"):
        return "its command seems to contain a secret, which belongs into the secrets file"
    if sign := image.find_development_sign(process.command):
        return f"it is for development: `{sign}`"
    if process.source not in ("the Procfile", "app.json"):
        return ""
    if process.role == "web" and not _lacks_command(image):
        return "the image starts its own web server"
    named = filter(project.has_file, re.findall(r"[\w./-]+", process.command))
    if missing := next((path for path in named if not image.files.has_file(path)), ""):
        return f"the image's WORKDIR has no {missing}"
    return "" if _is_project_in_workdir(project, image) else "the project's files are not in the image's WORKDIR"


def _find_awaited_host(image: ProjectImage, command: str, hosts: Collection[str]) -> str:
    """Return the container for which a command waits in one loop, if all that it does afterwards is the image's CMD."""
    cmd = format_command(image.stage.cmd)
    script = format_command(tuple(split_words(command)))
    waits = re.fullmatch(
        rf"(?:while|until) ([^;]*); *do sleep [\d.]+; *done *(?:;|&&) *(?:exec )?{re.escape(cmd)}", script
    )
    return _find_container_host(waits[1], hosts) if waits else ""


def _apply_entrypoints(image: ProjectImage, processes: list[Process], draft: ProjectDescription) -> list[Process]:
    """One ENTRYPOINT holds for all processes here.  If a service has another, each command begins with its own."""
    usual = format_command(image.stage.entrypoint)
    if all(process.service is None or process.service.entrypoint in (None, usual) for process in processes):
        return processes
    if usual:
        draft.entrypoint = []
        draft.guesses.append("A service replaces the ENTRYPOINT, so each command begins with its own.")
    if not any(process.role == "web" for process in processes):
        processes = [Process("web", image.declared.dockerfile, "web", ""), *processes]
    complete = []
    for process in processes:
        own = process.service.entrypoint if process.service else None
        # As in Docker, another ENTRYPOINT also removes the CMD.
        words = (usual, process.command or format_command(image.stage.cmd)) if own is None else (own, process.command)
        complete.append(replace(process, command=" ".join(filter(None, words)) or format_command(image.stage.cmd)))
    return complete


def _is_project_in_workdir(project: ProjectFiles, image: ProjectImage) -> bool:
    """Whether paths from the project's directory hold in the image.  A list of packages is often copied apart."""
    sources = (path for path in project.list_paths() if not path.endswith((".txt", ".toml", ".lock", ".json")))
    return any(map(image.files.has_file, sources))


def _lacks_command(image: ProjectImage) -> bool:
    """An ENTRYPOINT that only prepares and then runs its arguments starts nothing by itself."""
    if image.stage.cmd:
        return False
    entrypoint = format_command(image.stage.entrypoint)
    script = "\n".join(image.read_scripts(entrypoint).values())
    is_wrapper = RUNS_ARGUMENTS.search(script) and not SERVER.search(script)
    return not entrypoint or bool(is_wrapper) or bool(re.fullmatch(r"\S*(tini|dumb-init)( --)?", entrypoint))


def format_start_command(image: ProjectImage, draft: ProjectDescription) -> str:
    """Return the command that starts the web server, with its ENTRYPOINT."""
    if draft.command == IMAGE_COMMAND:
        return image.start_command
    return f"{format_command(image.stage.entrypoint) if draft.entrypoint is None else ''} {draft.command}"


def read_start_text(image: ProjectImage, draft: ProjectDescription) -> str:
    """Return the command that starts the web server, behind the scripts that it names."""
    command = format_start_command(image, draft)
    return "\n".join((*image.read_scripts(command).values(), command))


def list_command_variables(start: str, draft: ProjectDescription) -> list[EnvVariableUse]:
    """Return the variables that the commands read, such as the host of the database for which the start waits."""
    commands = "\n".join((start, *draft.migrate, *draft.workers.values()))
    return [EnvVariableUse(name) for name in re.findall(r"\$\{?([A-Z][A-Z0-9_]+)", commands)]


def warn_of_container_hosts(
    image: ProjectImage, processes: Sequence[Process], hosts: Collection[str], draft: ProjectDescription
) -> None:
    """Name the commands and scripts that reach another container by its name."""
    texts = {f"The command of {process.label}": process.command for process in processes}
    for command in (read_start_text(image, draft), *draft.migrate, *draft.workers.values()):
        texts |= image.read_scripts(command)
    for place, text in texts.items():
        if host := _find_container_host(text, hosts):
            draft.gaps.append(
                f"{place} uses the host {host}, which exists only in Compose. "
                "Remove that step, or take the address from a variable of [app.environment]."
            )


def _find_container_host(text: str, hosts: Collection[str]) -> str:
    forms = r"(?:://|@|/dev/tcp/|-h +|--host[ =]|-z\w* +){0}(?![\w.-])|\s{0}:\d"
    return next((host for host in hosts if re.search(forms.format(re.escape(host)), text)), "")


def describe_port(
    image: ProjectImage, processes: Sequence[Process], own_ports: Mapping[int, str], draft: ProjectDescription
) -> None:
    """Set the port on which the image listens.  `own_ports` has the key of each of Flightmode's."""
    path = image.declared.dockerfile
    start = read_start_text(image, draft)
    server = "\n".join(match[0] for match in SERVER.finditer(start))
    # Such a proxy in the image has the exposed port, and the server listens behind it.
    if _STARTS_PROXY.search(start) and image.stage.ports:
        server = ""
    fixed = [int(port) for port in _LISTENS.findall(server) if int(port) < 2**16]
    services = [process.service for process in processes if process.role == "web" and process.service]
    exposed = dict.fromkeys(image.stage.ports, path)
    exposed = {port: service.path for service in services for port in service.ports} | exposed
    ports = [port for port in exposed if port in fixed] or fixed or list(exposed)
    free = [port for port in ports if port >= 1024 and port not in own_ports]
    if ports and (free or not _PORT_VARIABLE.search(start)):
        # The entry speaks plain HTTP to the image.
        draft.port = min(free or ports, key=lambda port: port == 443)
        draft.is_port_free = bool(free)
        key = "entry.port" if free else "app.image.port"
        source = f"{exposed[draft.port]} exposes" if draft.port in exposed else "its web server listens on"
        draft.guesses.append(f"{key} is {draft.port}, because {source} that port.")
    elif not _PORT_VARIABLE.search(start):
        draft.guesses.append(f"{path} exposes no port. If its web server ignores $PORT, set app.image.port.")


def describe_build_options(image: ProjectImage, draft: ProjectDescription) -> None:
    """Set `app.image.options`."""
    declared = image.declared
    draft.image_options = ["--target", declared.target] if declared.target else []
    for name, value in declared.arguments.items():
        if value is None or is_secret(name, value):
            draft.left_out.append(
                f"the build argument {name} of {declared.named_by}. It is a secret, or the commit has no value. "
                f'To take it from the environment of `deploy`, add "--build-arg", "{name}" to app.image.options.'
            )
        else:
            draft.image_options += ["--build-arg", f"{name}={value}"]
