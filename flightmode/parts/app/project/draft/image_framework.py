"""Reads the framework in an image for its static files, and names the steps that nothing declares."""

import re
from typing import Final

from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.parts.app.project.draft.choose_dockerfile import MENTIONS_FILE, ProjectImage
from flightmode.parts.app.project.draft.declared_processes import SERVER
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django import (
    NOT_FOR_PRODUCTION,
    SETTINGS_VARIABLE,
    DjangoProject,
    describe_django,
    find_production_settings,
)
from flightmode.parts.app.project.draft.flask_fastapi import describe_flask_or_fastapi
from flightmode.parts.app.project.draft.image_commands import RUNS_ARGUMENTS, format_start_command, read_start_text
from flightmode.parts.app.project.draft.procfile import SCHEDULER
from flightmode.parts.app.project.draft.python_modules import ProjectModule, find_module
from flightmode.parts.app.project.draft.value_kinds import contains_secret
from flightmode.parts.app.project.rules.dockerfile import format_command, split_words

_MIGRATES: Final = re.compile(
    r"(manage(\.py)?|django-admin) migrate\b|\bdb upgrade\b|\balembic\b.*\bupgrade\b|\bdb:migrate"
)
_COLLECTS: Final = re.compile("collectstatic|digest compile")
_PLAIN_COLLECTSTATIC: Final = re.compile(
    r"""(?m)(?:^|&&|;|-c ["'])\s*((?:(?:[\w./-]+|"\$\w+") +)*?([\w./-]*manage\.py) +collectstatic(?: +[\w=.-]+)*)"""
)
_PLAIN_COMMAND: Final = re.compile(r"(?!(if|while|until|exec) )[\w./][\w./= -]*")
_PREPARES_NOTHING: Final = re.compile(
    r"((then|else|do) +)?(set -.*|(echo|sleep|if|while|until) [^>]*|[\w./ -]*(collectstatic|wait.for).*)?"
    r"|then|else|fi|do|done"
)
"""A step of a start script on which a later one does not depend, once the database is there."""
_SPEAKS_NO_HTTP: Final = re.compile(
    r"(?m)\buwsgi (?!.*--(http|ini|protocol))(.* )?(-s|--socket|--uwsgi-socket)[ =]\S+"
    r"|\bgunicorn (?!.*(-b|--bind)[ =](?!\W?unix:)).*(-b|--bind)[ =]\W?unix:\S+"
)


def describe_framework(
    image: ProjectImage,
    django: DjangoProject | None,
    modules: dict[str, ProjectModule],
    packages: frozenset[str],
    draft: ProjectDescription,
) -> None:
    """What a build from source would get is only suggested, because the image may run its programs in another way."""
    usual = ProjectDescription(draft.dockerfile)
    if django is not None:
        describe_django(image.files, django, modules, packages, usual)
        _describe_settings(django, modules, usual, draft)
    elif modules:
        describe_flask_or_fastapi(image.files, modules, packages, usual)
    if django is None and not usual.command:
        draft.guesses.append(
            "No Django, Flask or FastAPI application was found below the image's WORKDIR. Left to you: the variables "
            "that no file declares, [app.static], and app.check_path if `/` is no page."
        )
    start = read_start_text(image, draft)
    _describe_static(image, start, usual, draft)
    _warn_of_start(image, start, draft)
    if not draft.migrate:
        _describe_migration(image, usual, draft)


def _describe_migration(image: ProjectImage, usual: ProjectDescription, draft: ProjectDescription) -> None:
    """For a project without a release step."""
    if step := _find_start_migration(image, draft):
        draft.migrate.append(step)
        draft.guesses.append("The image's start migrates. app.migrate does so first, where it has no time limit.")
    elif place := _quote_start_step(image, _MIGRATES, draft):
        draft.guesses.append(
            f"The image's start migrates: {place}. A deploy lets one machine do that first. "
            "It must end before the web server starts, and within app.start_s: docs/how-to/images.md."
        )
    elif usual.migrate:
        draft.lacks_migration = (
            "The project declares no release step. Unless the application migrates by itself, "
            f'write the command into [app], like migrate = "{" && ".join(usual.migrate)}".'
        )
        if _keeps_arguments(image, draft):
            draft.lacks_migration += (
                " The ENTRYPOINT seems not to run its arguments. So also write entrypoint = [] into [app.image], "
                "and begin app.command with that ENTRYPOINT."
            )
    else:
        draft.guesses.append("Left to you: app.migrate, if the application has migrations.")


def _quote_start_step(image: ProjectImage, pattern: re.Pattern[str], draft: ProjectDescription) -> str:
    """Return the first step of the start that matches, with its file in the image, or an empty text."""
    command = format_start_command(image, draft)
    for place, text in {"its command": command, **image.read_scripts(command)}.items():
        for step in map(str.strip, re.split(r"\n|&&|;", text)):
            if pattern.search(step) and not MENTIONS_FILE.match(step):
                return f"a step in {place}" if contains_secret(step) else f"`{step}` in {place}"
    return ""


def _keeps_arguments(image: ProjectImage, draft: ProjectDescription) -> bool:
    """Whether the ENTRYPOINT uses a command in another way than to run it, such as for the server's options."""
    if draft.entrypoint is not None:
        return False
    script = _read_first_script(image, format_command(image.stage.entrypoint))
    is_server = "\n" not in script and SERVER.search(f"{script} ")
    return bool(is_server or re.search(r"\$\{?[@*#1]", script)) and not RUNS_ARGUMENTS.search(script)


def _read_first_script(image: ProjectImage, command: str) -> str:
    """Return the script with which a command begins, or else the command."""
    line = format_command(tuple(split_words(command))) if re.match(r"\S*sh -c ", command) else command
    first_word = re.sub(r"^(\S*/)?(ba)?sh ", "", line).partition(" ")[0]
    return image.read_scripts(line).get(first_word, line)


def _warn_of_start(image: ProjectImage, start: str, draft: ProjectDescription) -> None:
    """Name what works only behind Compose's proxy, or on one machine."""
    if (listens := _SPEAKS_NO_HTTP.search(start)) and not re.search(r"\b(nginx|caddy)\b", start):
        draft.start_gaps.append(
            f"`{listens[0]}` serves no HTTP on a TCP port, so the web entry can't reach it. "
            "Use `--http-socket :$PORT` for uWSGI, or `--bind :$PORT` for gunicorn."
        )
    # A script that a declared scheduler also runs chooses one program by its arguments.
    if not draft.run_once and (place := _quote_start_step(image, SCHEDULER, draft)):
        draft.start_gaps.append(
            f"The image's start seems to run a scheduler, so each machine would send every scheduled task: {place}. "
            "No setting prevents that. Remove the scheduler there, and commit. "
            "Then add it to [app.workers], and list it in app.run_once."
        )


def _find_start_migration(image: ProjectImage, draft: ProjectDescription) -> str:
    """Return the migration of the ENTRYPOINT or of the web command, if it works as a command of its own."""
    entrypoint = format_command(image.stage.entrypoint) if draft.entrypoint is None else ""
    web = format_command(image.stage.cmd) if draft.command == IMAGE_COMMAND else draft.command
    if _keeps_arguments(image, draft):
        return ""
    steps = (_find_plain_migration(_read_first_script(image, command)) for command in (entrypoint, web))
    return next(filter(None, steps), "")


def _find_plain_migration(script: str) -> str:
    """Return a script's migration, if it runs under no condition and needs no earlier step, such as a `cd`."""
    depth = 0
    for step in map(str.strip, re.split(r"\n|&&|;", script)):
        if _MIGRATES.search(step) and not MENTIONS_FILE.match(step):
            return step if not depth and _PLAIN_COMMAND.fullmatch(step) and not contains_secret(step) else ""
        if not _PREPARES_NOTHING.fullmatch(step):
            return ""
        depth += bool(re.match(r"((then|else|do) +)?(if|while|until) ", step)) - (step in ("fi", "done"))
    return ""


def _describe_settings(
    django: DjangoProject, modules: dict[str, ProjectModule], usual: ProjectDescription, draft: ProjectDescription
) -> None:
    draft.lacks_retry_middleware = usual.lacks_retry_middleware
    draft.gaps += usual.gaps
    if not django.name:
        return
    draft.guesses.append(f"This is a Django project. Its web server uses the settings {django.name}.")
    production = find_production_settings(modules, django.name, django.root)
    is_imported = any(module is find_module(modules, production, django.root) for module in django.settings)
    if production != django.name and not is_imported and not django.is_chosen:
        draft.gaps.append(
            f"Nothing chooses the settings {production}, so the image runs with {django.name}. "
            f'To change that, write {SETTINGS_VARIABLE} = "{production}" into [app.environment].'
        )
    elif NOT_FOR_PRODUCTION.search(django.name):
        draft.gaps.append(
            f"The settings {django.name} seem to be for development. "
            f'If production has others, write {SETTINGS_VARIABLE} = "PACKAGE.MODULE" into [app.environment].'
        )
    if django.default not in ("", django.name) and not django.is_chosen:
        draft.guesses.append(
            f"{django.manage} defaults to other settings: {django.default}. So a command that uses it needs "
            f"--settings {django.name}, unless you set {SETTINGS_VARIABLE}."
        )
        usual.migrate = [f"{command} --settings {django.name}" for command in usual.migrate]
        usual.build = [f"{command} --settings {django.name}" for command in usual.build]


def _works_outside_script(image: ProjectImage, command: str, manage: str) -> bool:
    has_variables = all(name in image.stage.env for name in re.findall(r"\$(\w+)", command))
    return has_variables and bool(image.read_file(manage)) and not contains_secret(command)


def _describe_static(image: ProjectImage, start: str, usual: ProjectDescription, draft: ProjectDescription) -> None:
    """The entry takes static files from the built release.  So if the start collects them, the build does so too."""
    runs = [run for stage in image.stage.list_needed_stages() for run in stage.runs]
    calls = [call for run in runs for call in re.split(r"&&|;|\n", run) if not MENTIONS_FILE.match(call)]
    built = "\n".join((*calls, *(text for call in calls for text in image.read_scripts(call).values())))
    declared = "\n".join((start, *draft.migrate))
    step = _PLAIN_COLLECTSTATIC.search(declared)
    if not any(map(_COLLECTS.search, usual.build)) or _COLLECTS.search(built):
        draft.static = usual.static
    elif step and usual.static and _works_outside_script(image, step[1], step[2]):
        command = re.sub(r"^((then|do|else|exec) +)+", "", step[1])
        draft.build = [command if re.search("--no-?input", command) else f"{command} --noinput"]
        draft.static = usual.static
        draft.guesses.append("The project collects its static files late. The build does so too, for the web entry.")
    else:
        folders = "".join(f', and "{url}" = "{folder}" into [app.static]' for url, folder in usual.static.items())
        draft.lacks_static = (
            f"{draft.dockerfile} does not collect the static files, so the site may have no CSS. "
            f'Write build = "{" && ".join(usual.build)}" into [app]{folders}.'
        )
    draft.guesses += (guess for guess in usual.guesses if "[app.static]" in guess)
