"""Reads the framework in an image for its static files, and names the steps that nothing declares."""

import re
from typing import Final

from flightmode.parts.app.project.draft.choose_dockerfile import ProjectImage
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django import (
    NOT_FOR_PRODUCTION,
    SETTINGS_VARIABLE,
    DjangoProject,
    describe_django,
    find_production_settings,
)
from flightmode.parts.app.project.draft.flask_fastapi import describe_flask_or_fastapi
from flightmode.parts.app.project.draft.image_commands import read_start_text
from flightmode.parts.app.project.draft.python_modules import ProjectModule, find_module
from flightmode.parts.app.project.draft.value_kinds import contains_secret

_MIGRATES: Final = re.compile(
    r"(manage(\.py)?|django-admin) migrate\b|\bdb upgrade\b|\balembic\b.*\bupgrade\b|\bdb:migrate"
)
_COLLECTS: Final = re.compile("collectstatic|digest compile")
_PLAIN_COLLECTSTATIC: Final = re.compile(
    r"""(?m)(?:^|&&|;|-c ["'])\s*((?:[\w./-]+ +)*?([\w./-]*manage\.py) +collectstatic(?: +[\w=.-]+)*)"""
)
_PREPARES_FILE: Final = re.compile(r"\s*(chmod|chown|sed|dos2unix|cp|mv|ln|install|echo|printf) ")
"""These name a script or a command, and don't run it."""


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
    if _MIGRATES.search(start) and not draft.migrate:
        draft.lacks_migration = (
            "The image's start migrates, and two machines may do that at the same moment. "
            "Write the same step into app.migrate, which runs once before them."
        )
    elif usual.migrate and not draft.migrate:
        draft.lacks_migration = (
            "The project declares no release step, so no deploy migrates the database. "
            f'Write its command into [app], like migrate = "{" && ".join(usual.migrate)}".'
        )
    elif not draft.migrate:
        draft.guesses.append("Left to you: app.migrate, if the application has migrations.")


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


def _describe_static(image: ProjectImage, start: str, usual: ProjectDescription, draft: ProjectDescription) -> None:
    """The entry takes static files from the built release.  So if the start collects them, the build does so too."""
    runs = [run for stage in image.stage.list_needed_stages() for run in stage.runs]
    calls = [call for run in runs for call in re.split(r"&&|;|\n", run) if not _PREPARES_FILE.match(call)]
    built = "\n".join((*calls, *(text for call in calls for text in image.read_scripts(call).values())))
    declared = "\n".join((start, *draft.migrate))
    step = _PLAIN_COLLECTSTATIC.search(declared)
    if not any(map(_COLLECTS.search, usual.build)) or _COLLECTS.search(built):
        draft.static = usual.static
    elif step and usual.static and image.files.has_file(step[2]) and not contains_secret(step[1]):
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
