"""Finds the values for development that a project has in its code, where no variable helps."""

import ast
import re
from collections.abc import Iterator, Sequence

from flightmode.parts.app.project.detect.description import ProjectDescription
from flightmode.parts.app.project.detect.django import DjangoProject, uses_heroku_helper
from flightmode.parts.app.project.detect.env_variables import find_variables
from flightmode.parts.app.project.detect.production_env_overrides import AS_IN_DEVELOPMENT
from flightmode.parts.app.project.detect.python_modules import ProjectModule, list_string_literals, read_constant

_READ_KEY = 'Write SECRET_KEY = os.environ["SECRET_KEY"], and add that to the secrets.'


def find_django_dangers(
    django: DjangoProject, domains: Sequence[str], found: ProjectDescription, *, reads_database: bool
) -> Iterator[str]:
    """Yield what is unsafe in the settings, each with its remedy."""
    if not django.name:
        yield (
            "The project does not say which Django settings are for production. Write "
            'DJANGO_SETTINGS_MODULE = "PACKAGE.MODULE" into [app.environment]. '
            "Then `flightmode check` names what else you must set."
        )
        return
    if not django.settings:
        yield f"The settings {django.name!r} were not found. Check DEBUG, SECRET_KEY and DATABASES."
        return
    if _list_literals(django, "DEBUG") == ["True"]:
        yield f"{_format_setting_location(django, 'DEBUG')} shows your secrets to visitors. Write DEBUG = False."
    elif _is_debug_unclear(django) and AS_IN_DEVELOPMENT not in found.safeguards.values():
        yield f"{_format_setting_location(django, 'DEBUG')} may be on. Set the variable that switches it off."
    if uses_heroku_helper(django):
        return
    if _list_literals(django, "SECRET_KEY"):
        yield f"{_format_setting_location(django, 'SECRET_KEY')} is in git, so logins can be forged. {_READ_KEY}"
    if not reads_database and django.find_setting("DATABASES"):
        yield (
            f"{_format_setting_location(django, 'DATABASES')} reads no variable, so the application would not use "
            'the cluster. Write DATABASES = {"default": dj_database_url.config()}.'
        )
    hosts = django.find_setting("ALLOWED_HOSTS")
    changes = r"(?m)ALLOWED_HOSTS(\.| \+=)|^ +ALLOWED_HOSTS ="
    is_extended = any(re.search(changes, each.text) for each in django.settings)
    if hosts and domains and not is_extended and isinstance(hosts[1], ast.List | ast.Tuple):
        names = list_string_literals(hosts[1])
        is_fixed = len(names) == len(hosts[1].elts) and all(map(read_constant, hosts[1].elts))
        if is_fixed and not any(_allows_host(each, domains[0]) for each in names):
            pattern = domains[0].lstrip("*")
            yield f'{_format_setting_location(django, "ALLOWED_HOSTS")} refuses your site. Add "{pattern}".'


def _is_debug_unclear(django: DjangoProject) -> bool:
    """Whether DEBUG is neither plainly off, nor off unless a variable says otherwise."""
    module, value = django.find_setting("DEBUG") or (None, None)
    if module is None or value is None or _list_literals(django, "DEBUG"):
        return False
    if read_constant(value) == "True":
        return not re.search(r"(?m)^DEBUG = False", module.text)
    is_read = any(each.setting_name == "DEBUG" for each in find_variables(module))
    return not is_read or bool(re.search(r"!=|\bnot\b|, True\)", ast.unparse(value)))


def _allows_host(pattern: str, domain: str) -> bool:
    is_below = pattern.startswith(".") and f".{domain}".endswith(pattern)
    return is_below or pattern in ("*", domain)


def _list_literals(django: DjangoProject, name: str) -> list[str]:
    """Return the setting's literal value, if the last assignment has one and no condition."""
    module, value = django.find_setting(name) or (None, None)
    if module is None or value is None:
        return []
    is_conditional = any(isinstance(each, ast.If) for each in module.list_ancestors(value))
    return [] if is_conditional else list(filter(None, [read_constant(value)]))


def _format_setting_location(django: DjangoProject, name: str) -> str:
    setting = django.find_setting(name)
    return f"{name} in {setting[0].path}, line {setting[1].lineno}," if setting else name


def find_other_dangers(
    modules: Sequence[ProjectModule], found: ProjectDescription, *, reads_database: bool
) -> Iterator[str]:
    """Yield what is unsafe in a project without Django, each with its remedy."""

    def search(pattern: str) -> str:
        return next((e.path for e in modules if re.search(f"(?im)^[^#\n]*{pattern}", e.text)), "")

    if not reads_database and (path := search(r"""["'](sqlite|postgres)[\w+]*://""")):
        yield (
            f"{path} has a fixed database, so the application would not use the cluster. "
            'Write os.environ["DATABASE_URL"] there.'
        )
    has_key = any("SECRET" in each for each in found.generated)
    if not has_key and (path := search(r"""\bsecret_key["'\]]*\s*[=:]\s*b?["'].""")):
        yield f"The secret key in {path} is in git, so logins can be forged. {_READ_KEY}"
    if path := search(r"""(\bapp\.debug|config\[.DEBUG.\]) = True|FastAPI\([^)]*debug=True"""):
        yield f"{path} switches debugging on, which shows your code to visitors. Remove that."
