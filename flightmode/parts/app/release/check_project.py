"""For `flightmode check` and `provision`: finds in the last commit of `app.project` what would stop its deploy.

It runs none of the project's code, so it can't judge the application's settings.  check/ does that after the build.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from flightmode.config import Config
from flightmode.errors import AppProgramMissing, DjangoSettingsMissing, ProjectUnfit
from flightmode.model.app.image_release import IMAGE_COMMAND
from flightmode.parts.app.machines.provision.environment import read_app_secrets
from flightmode.parts.app.project.draft.choose_dockerfile import read_image, require_dockerfile
from flightmode.parts.app.project.draft.declared_images import DeclaredImage
from flightmode.parts.app.project.draft.describe_project import describe_image, describe_project
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django import SETTINGS_VARIABLE
from flightmode.parts.app.project.draft.extra_packages import find_missing_programs
from flightmode.parts.app.project.git_commit import read_project
from flightmode.parts.app.project.init_options import list_own_ports
from flightmode.parts.app.project.rules.choose_dependency_file import find_package_list, list_packages
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.dockerfile import find_stage, read_stages
from flightmode.parts.app.project.rules.image_files import find_missing_source
from flightmode.parts.app.project.rules.lock_files import LOCK_FILES
from flightmode.parts.app.project.rules.requirements import parse_requirements
from flightmode.parts.app.release.source.pack import check_project, describe_left_out


def check_app(config: Config, home: Path) -> list[str]:
    """Return warnings about the last commit of `app.project`.  `home` holds flightmode.toml.

    Raises ProjectUnfit if its deploy would fail, and AppSecretsWrong.
    """
    app = config.app
    if app.project is None:
        return []
    if app.image is not None:
        if app.image.dockerfile is None:
            return []
        return list(_find_image_warnings(config, read_project(app.project), app.image.dockerfile, home))
    check_project(app.project, app)
    project = read_project(app.project)
    refuse_missing_programs(config, project)
    return [*_find_warnings(config, project, home), *describe_left_out(project, app)]


def refuse_missing_programs(config: Config, project: ProjectFiles) -> None:
    """Raise AppProgramMissing if a command runs a well-known program that nothing installs."""
    app = config.app
    added_packages = (requirement.name.lower() for requirement in parse_requirements(app.python_packages))
    debian_packages = (package.removeprefix("python3-") for package in app.packages)
    packages = list_packages(project).union(added_packages, debian_packages)
    is_complete = find_package_list(project) in LOCK_FILES
    commands = (app.command, *app.workers.values())
    missing = find_missing_programs(commands, packages, is_complete=is_complete)
    if names := [name for name in missing if name not in app.build]:
        listed = ", ".join(f'"{name}"' for name in (*app.python_packages, *names))
        raise AppProgramMissing(
            f"[app] runs {' and '.join(names)}, but {find_package_list(project)} does not list "
            f"that for production.\nAdd it there and commit, or write python_packages = [{listed}] "
            "in [app]."
        )


def _find_warnings(config: Config, project: ProjectFiles, home: Path) -> Iterator[str]:
    """Yield what the static files, the front end and the background work lack.  Raises DjangoSettingsMissing."""
    variables = {**config.app.environment, **read_app_secrets(config, home)}
    draft = describe_project(project, django_settings=variables.get(SETTINGS_VARIABLE, ""))
    command_names_settings = re.search(rf"--settings|{SETTINGS_VARIABLE}=", config.app.command)
    lacks_settings = draft.lacks_settings and SETTINGS_VARIABLE not in variables and not command_names_settings
    if lacks_settings or variables.get(SETTINGS_VARIABLE) == "":
        guess = describe_project(project).environment.get(SETTINGS_VARIABLE, "PACKAGE.MODULE")
        raise DjangoSettingsMissing(
            f"{SETTINGS_VARIABLE} is empty or not set, so Django can't start.\n"
            f'Write {SETTINGS_VARIABLE} = "{guess}" into [app.environment].'
        )
    yield from _warn_of_unreadable_files(draft)
    yield from draft.gaps
    yield from _list_unstarted_work(config, draft)
    is_built = config.app.frontend or re.search(r"\b(p?npm|npx|yarn|bun)\b", config.app.build)
    if draft.lacks_frontend and not is_built:
        yield draft.lacks_frontend
    for prefix, folder in draft.static.items():
        if draft.lacks_settings and not config.app.static:
            yield f'[app.static] is empty. Write "{prefix}" = "{folder}" there.'


def _find_image_warnings(config: Config, project: ProjectFiles, dockerfile: str, home: Path) -> Iterator[str]:
    """Yield what still holds of the draft's warnings.  Raises ProjectUnfit."""
    app = config.app
    require_dockerfile(project, dockerfile)
    options = " ".join(app.image.options if app.image else ())
    target = re.search(r"--target[ =](\S+)", options)
    if target and not find_stage(read_stages(project, dockerfile), target[1]):
        raise ProjectUnfit(f"{dockerfile} has no stage {target[1]}.\nCorrect --target in app.image.options.")
    arguments = dict(re.findall(r"--build-arg[ =](\w+)=(\S*)", options))
    image = read_image(
        project,
        DeclaredImage(dockerfile, target=target[1] if target else "", arguments=arguments),
        is_target_final=True,
    )
    if missing := find_missing_source(project, image.stage):
        yield f"{dockerfile} copies {missing}, which the commit lacks in the project's directory."
    variables = {**app.environment, **read_app_secrets(config, home)}
    draft = describe_image(project, image, list_own_ports(), django_settings=variables.get(SETTINGS_VARIABLE, ""))
    yield from _warn_of_unreadable_files(draft)
    if app.command == IMAGE_COMMAND and (sign := image.find_development_sign(image.start_command)):
        yield f"The image starts a server for development: `{sign}`. Write one for production into app.command."
    if app.command == draft.command:
        port = (app.image and app.image.port) or config.entry.port
        if draft.port and port not in (draft.port, *image.stage.ports):
            yield f"The image's port is {draft.port}, not {port}. Set `port = {draft.port}` in [app.image]."
        yield from draft.start_gaps
    if draft.lacks_migration and not app.migrate:
        yield draft.lacks_migration
    if draft.lacks_static and not app.build and not app.static:
        yield draft.lacks_static
    yield from _list_unstarted_work(config, draft)


def _warn_of_unreadable_files(draft: ProjectDescription) -> Iterator[str]:
    return (f"{problem} [app] may lack what is declared there." for problem in draft.unreadable)


def _list_unstarted_work(config: Config, draft: ProjectDescription) -> Iterator[str]:
    if draft.lacks_worker and not config.app.workers:
        yield draft.lacks_worker
    if draft.lacks_jobs and not config.jobs:
        yield draft.lacks_jobs
