"""Drafts [app] from what a project declares, by asking each reader in turn.

A program's text does not tell what its settings become.  So no reader judges them: `deploy` asks the built release.
"""

import posixpath
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft import image_commands, production_env_overrides, service_url_variables
from flightmode.parts.app.project.draft.choose_dockerfile import ProjectImage
from flightmode.parts.app.project.draft.declarations import Declarations, read_declarations
from flightmode.parts.app.project.draft.declared_variables import (
    PREDEFINED,
    DeclaredVariable,
    describe_declared_addresses,
    describe_declared_variables,
    translate_addresses,
)
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.django import (
    SETTINGS_VARIABLE,
    DjangoProject,
    describe_django,
    find_django,
    uses_heroku_helper,
)
from flightmode.parts.app.project.draft.env_variables import EnvVariableUse, find_variables
from flightmode.parts.app.project.draft.extra_packages import describe_packages
from flightmode.parts.app.project.draft.flask_fastapi import describe_flask_or_fastapi
from flightmode.parts.app.project.draft.frontend import describe_frontend
from flightmode.parts.app.project.draft.image_framework import describe_framework
from flightmode.parts.app.project.draft.platform_files import describe_unread_files
from flightmode.parts.app.project.draft.procfile import describe_declared_server, describe_procfile, read_procfile
from flightmode.parts.app.project.draft.python_modules import ProjectModule, is_script_or_migration, read_modules
from flightmode.parts.app.project.draft.uninstalled_lists import warn_of_uninstalled_lists
from flightmode.parts.app.project.draft.workers import describe_workers, warn_of_unstarted_work
from flightmode.parts.app.project.rules.choose_dependency_file import list_packages
from flightmode.parts.app.project.rules.committed_files import UNREADABLE, ProjectFiles

_REQUIRES_TLS: Final = re.compile(r"ssl_require\s*=\s*(?!False)\w|sslmode.{0,60}\brequire\b")


def describe_project(
    project: ProjectFiles, domains: Sequence[str] = (), django_settings: str = ""
) -> ProjectDescription:
    """Draft the settings of [app].  `command` stays empty if there is no sign of a web server.

    `django_settings` is the module that the user has chosen.  Raises ProjectUnfit.
    """
    draft = ProjectDescription()
    packages = list_packages(project)
    modules = read_modules(project)
    describe_unread_files(project, draft)
    draft.gaps += warn_of_uninstalled_lists(project, packages)
    describe_procfile(project, draft)
    describe_declared_server(project, draft)
    django = find_django(project, modules, draft.command, django_settings)
    if django is None:
        describe_flask_or_fastapi(project, modules, packages, draft)
    else:
        describe_django(project, django, modules, packages, draft)
    if not read_procfile(project):
        describe_workers(project, modules, packages, draft)
    warn_of_unstarted_work(project, packages, draft)
    declared = read_declarations(project, None, draft)
    _name_unused_processes(declared, draft)
    variables, reads_database = _describe_variables(project, django, modules, packages, domains, declared, draft)
    _list_other_variables(variables, production_env_overrides.describe_dotenv(project, variables, draft), draft)
    describe_declared_variables(declared.variables, declared.hosts, draft)
    uses_database = reads_database or any(re.search("^django$|sqlalchemy|sqlmodel", package) for package in packages)
    describe_packages(project, packages, draft, uses_database=uses_database)
    describe_frontend(project, draft)
    return draft


def _name_unused_processes(declared: Declarations, draft: ProjectDescription) -> None:
    """A build from source takes only those commands of a container that also work outside it."""
    used = " ".join((*draft.workers.values(), *draft.migrate))
    for process in declared.processes:
        is_used = process.name in draft.workers or (process.command and process.command in used)
        if process.role != "web" and not is_used:
            key = "app.migrate" if process.role == "release" else "[app.workers]"
            draft.left_out.append(
                f"{process.label}. If you need it, add a command that works without a container to {key}."
            )


def describe_image(
    project: ProjectFiles,
    image: ProjectImage,
    own_ports: Mapping[int, str],
    domains: Sequence[str] = (),
    django_settings: str = "",
) -> ProjectDescription:
    """Draft the settings of [app] for an image, from the project's files as they lie in it.  Raises ProjectUnfit.

    It adds to what the project declares only the values that belong to this cluster: addresses, the site's names, new
    keys, and DEBUG turned off.  `own_ports` has the key of each port that Flightmode uses.
    """
    draft = ProjectDescription(image.declared.dockerfile)
    image_commands.describe_build_options(image, draft)
    describe_unread_files(project, draft)
    packages = _list_image_packages(project, image, draft)
    modules = read_modules(image.files)
    declared = read_declarations(project, image, draft)
    processes = image_commands.describe_processes(project, image, declared, draft)
    image_commands.warn_of_container_hosts(image, processes, declared.hosts, draft)
    image_commands.describe_port(image, processes, own_ports, draft)
    start = image_commands.read_start_text(image, draft)
    chosen = django_settings or declared.find_value(SETTINGS_VARIABLE) or image.stage.env.get(SETTINGS_VARIABLE, "")
    django = find_django(image.files, modules, start, "" if "$" in chosen else chosen, is_image=True)
    if django is not None:
        values = {
            variable.name: value for variable in declared.variables if (value := declared.find_value(variable.name))
        }
        django = replace(django, variables={**image.stage.env, **values})
    describe_framework(image, django, modules, packages, draft)
    warn_of_unstarted_work(project, packages, draft, start)
    # An image that installs the project as a package has its modules in a place that no COPY names.
    modules = modules or read_modules(project)
    in_commands = image_commands.list_command_variables(start, draft)
    variables, reads_database = _describe_variables(
        project, django, modules, packages, domains, declared, draft, in_commands
    )
    in_dotenv = production_env_overrides.describe_dotenv(image.files, variables, draft)
    _list_other_variables([use for use in variables if use not in in_commands], in_dotenv | set(image.stage.env), draft)
    describe_declared_variables(declared.variables, declared.hosts, draft)
    workers = [text for command in draft.workers.values() for text in (command, *image.read_scripts(command).values())]
    service_url_variables.describe_rq_worker("\n".join((start, *workers)), draft)
    service_url_variables.warn_of_redis_without_password(draft)
    if not reads_database:
        _name_missing_database(packages, draft)
    return draft


def _name_missing_database(packages: frozenset[str], draft: ProjectDescription) -> None:
    has_driver = any(package.startswith(("psycopg", "asyncpg")) for package in packages)
    if has_driver and not any("{database." in value for value in draft.environment.values()):
        draft.left_out.append(
            "the address of the database, because no variable for it was found. Unless the application reads "
            'DATABASE_URL, write its variables into [app.environment], like DB_HOST = "{database.host}".'
        )


def _list_image_packages(project: ProjectFiles, image: ProjectImage, draft: ProjectDescription) -> frozenset[str]:
    """The Dockerfile installs the packages, so a project need not list any.  A list that can't be read is noted."""
    lists = (path for path in project.list_paths() if re.search(r"(^|/)(requirements\.txt|pyproject\.toml)$", path))
    folders = (project.path_from_root(posixpath.dirname(path)) for path in lists)
    # In a workspace, the member that has the Dockerfile lists the packages, and the root may list none.
    member = ProjectFiles(project.files, project.path_from_root(posixpath.dirname(draft.dockerfile)))
    first = member if member.has_file("pyproject.toml") else project
    for files in (first, project, image.files, *(ProjectFiles(project.files, folder) for folder in folders)):
        try:
            return list_packages(files)
        except ProjectUnfit as error:
            if error.case == UNREADABLE:
                draft.note_unreadable(error)
    return frozenset()


def _describe_variables(
    project: ProjectFiles,
    django: DjangoProject | None,
    modules: dict[str, ProjectModule],
    packages: frozenset[str],
    domains: Sequence[str],
    declared: Declarations,
    draft: ProjectDescription,
    script_variables: Sequence[EnvVariableUse] = (),
) -> tuple[list[EnvVariableUse], bool]:
    """Give values to the variables.  Returns all that are read, and whether the database's address is among them."""
    settings = list(modules.values() if django is None else django.settings)
    settings += (module for module in modules.values() if module not in settings and _names_store(module, declared))
    source = "\n".join(module.text for module in settings)
    variables = [use for module in settings for use in find_variables(module)]
    read_by_code = {use.name for use in variables}
    in_files = (EnvVariableUse(variable.name, default=variable.text or None) for variable in declared.variables)
    variables += (use for use in (*script_variables, *in_files) if use.name not in read_by_code)
    variables = list(map(declared.apply_to, variables))
    if django is not None and uses_heroku_helper(django):
        variables += (EnvVariableUse(name) for name in ("DATABASE_URL", "SECRET_KEY"))
    elif "from_prefixed_env()" in source:
        names = ("FLASK_SECRET_KEY", "FLASK_SQLALCHEMY_DATABASE_URI")
        variables += (EnvVariableUse(name) for name in names)
    scheme = service_url_variables.choose_url_scheme(packages, source)
    reads_database = service_url_variables.describe_database(variables, scheme, source, draft)
    if _REQUIRES_TLS.search(source) or (django is not None and uses_heroku_helper(django)):
        draft.requires_tls = True
        draft.guesses.append("The project asks for TLS to its database, so [proxy] gets a key.")
    addresses = translate_addresses(declared.variables, declared.hosts)
    if draft.dockerfile:
        has_redis = declared.has_redis or draft.uses_redis
        service_url_variables.describe_image_redis(variables, packages, source, addresses, draft, has_redis=has_redis)
    else:
        service_url_variables.describe_redis(variables, packages, source, draft)
    describe_declared_addresses(addresses, draft)
    service_url_variables.describe_site(variables, domains, draft)
    production_env_overrides.set_production_variables(variables, source, draft)
    unset = [use for use in variables if use.name not in PREDEFINED]
    production_env_overrides.describe_declared_values(project, unset, draft)
    return variables, reads_database


def _names_store(module: ProjectModule, declared: Declarations) -> bool:
    """Whether a variable's default is the host of Compose's PostgreSQL or Redis, as in a worker's own settings."""
    stores = [host for host, service in declared.hosts.items() if service.kind in ("database", "queue")]
    if is_script_or_migration(module) or not any(host in module.text for host in stores):
        return False
    defaults = [DeclaredVariable(use.name, use.default, module.path) for use in find_variables(module)]
    return bool(translate_addresses(defaults, declared.hosts))


def _list_other_variables(variables: Sequence[EnvVariableUse], in_dotenv: set[str], draft: ProjectDescription) -> None:
    known = {*PREDEFINED, *draft.environment, *draft.generated, *in_dotenv}
    others = [use for use in variables if use.name not in known]
    draft.needed = sorted({use.name for use in others if use.is_required})
    draft.optional = sorted({use.name for use in others} - set(draft.needed))
