"""Drafts [app] from what a project declares, by asking each reader in turn.

A program's text does not tell what its settings become.  So no reader judges them: `deploy` asks the built release.
"""

import re
from collections.abc import Sequence
from typing import Final

from flightmode.parts.app.project.choose_dependency_file import list_packages
from flightmode.parts.app.project.committed_files import ProjectFiles
from flightmode.parts.app.project.detect import production_env_overrides, service_url_variables
from flightmode.parts.app.project.detect.description import ProjectDescription
from flightmode.parts.app.project.detect.django import describe_django, find_django, uses_heroku_helper
from flightmode.parts.app.project.detect.env_variables import EnvVariableUse, find_variables
from flightmode.parts.app.project.detect.extra_packages import describe_packages
from flightmode.parts.app.project.detect.flask_fastapi import describe_flask_or_fastapi
from flightmode.parts.app.project.detect.frontend import describe_frontend
from flightmode.parts.app.project.detect.procfile import describe_declared_server, describe_procfile, read_procfile
from flightmode.parts.app.project.detect.python_modules import read_modules
from flightmode.parts.app.project.detect.workers import describe_workers, warn_of_unstarted_work

_REQUIRES_TLS: Final = re.compile(r"ssl_require\s*=\s*(?!False)\w|sslmode.{0,60}\brequire\b")
_GIVEN: Final = ("PORT", "DATABASE_URL", "CACHE_URL", "QUEUE_URL", "HOME", "PATH", "LANG", "USER")
"""Flightmode or systemd sets these."""


def describe_project(
    project: ProjectFiles, domains: Sequence[str] = (), django_settings: str = ""
) -> ProjectDescription:
    """Draft the settings of [app].  `command` stays empty if there is no sign of a web server.

    `django_settings` is the module that the user has chosen.  Raises ProjectUnfit.
    """
    found, packages, modules = ProjectDescription(), list_packages(project), read_modules(project)
    describe_procfile(project, found)
    describe_declared_server(project, found)
    django = find_django(project, modules, found.command, django_settings)
    if django is None:
        describe_flask_or_fastapi(project, modules, packages, found)
    else:
        describe_django(project, django, modules, packages, found)
    if not read_procfile(project):
        describe_workers(project, modules, packages, found)
    warn_of_unstarted_work(project, packages, found)

    settings = list(modules.values() if django is None else django.settings)
    source = "\n".join(each.text for each in settings)
    variables = [each for module in settings for each in find_variables(module)]
    if django is not None and uses_heroku_helper(django):
        variables += (EnvVariableUse(name) for name in ("DATABASE_URL", "SECRET_KEY"))
    elif "from_prefixed_env()" in source:
        names = ("FLASK_SECRET_KEY", "FLASK_SQLALCHEMY_DATABASE_URI")
        variables += (EnvVariableUse(name) for name in names)
    scheme = service_url_variables.choose_url_scheme(packages, source)
    reads_database = service_url_variables.describe_database(variables, scheme, found)
    if _REQUIRES_TLS.search(source) or (django is not None and uses_heroku_helper(django)):
        found.requires_tls = True
        found.guesses.append("The project asks for TLS to its database, so [proxy] gets a key.")
    service_url_variables.describe_redis(variables, packages, source, found)
    service_url_variables.describe_site(variables, domains, found)
    production_env_overrides.set_production_variables(variables, source, found)
    unset = [each for each in variables if each.name not in _GIVEN]
    production_env_overrides.describe_declared_values(project, unset, found)
    _list_other_variables(variables, production_env_overrides.describe_dotenv(project, variables, found), found)

    uses_database = reads_database or any(re.search("^django$|sqlalchemy|sqlmodel", each) for each in packages)
    describe_packages(project, packages, found, uses_database=uses_database)
    describe_frontend(project, found)
    return found


def _list_other_variables(variables: Sequence[EnvVariableUse], in_dotenv: set[str], found: ProjectDescription) -> None:
    known = {*_GIVEN, *found.environment, *found.generated, *in_dotenv}
    others = [each for each in variables if each.name not in known]
    found.needed = sorted({each.name for each in others if each.is_required})
    found.optional = sorted({each.name for each in others} - set(found.needed))
