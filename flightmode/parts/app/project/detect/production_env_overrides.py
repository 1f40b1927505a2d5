"""Keeps what a project has for development out of production: DEBUG, keys, a committed .env."""

import ast
import io
import re
from collections.abc import Sequence
from shlex import quote
from typing import Final

from dotenv import dotenv_values

from flightmode.parts.app.project.committed_files import ProjectFiles
from flightmode.parts.app.project.detect import platform_files
from flightmode.parts.app.project.detect.description import ProjectDescription
from flightmode.parts.app.project.detect.env_variables import EnvVariableUse
from flightmode.parts.app.project.detect.python_modules import ProjectModule, dotted_module_name

AS_IN_DEVELOPMENT: Final = "the application runs as in development"
_OPPOSITES: Final = {"True": "False", "true": "false", "TRUE": "FALSE", "1": "0", "on": "off", "yes": "no"}
_RANDOM: Final = re.compile(
    r"((DJANGO|FLASK|APP|JWT|SESSION|CSRF|WTF_CSRF|AUTH)_)?SECRET(_KEY)?|SECURITY_PASSWORD_SALT"
    r"|(DJANGO_|FIRST_|INITIAL_)?(ADMIN|SUPERUSER)_PASSWORD"
)
"""Not every …_SECRET_KEY: that of a bucket or of a payment service is the user's to give."""
_STAGE: Final = re.compile(r"(\w+_)?(ENV|ENVIRONMENT|MODE|STAGE|CONFIG|SETTINGS)(_NAME|_TYPE)?")
_IN_PRODUCTION: Final = re.compile(r"(DJANGO_|FLASK_|APP_)?(IS_|IN_|ON_)?(PROD|PRODUCTION|HEROKU)")
_DEVELOPMENT: Final = re.compile(r"dev|development|local|default|debug", re.IGNORECASE)
_PLACEHOLDER: Final = re.compile(
    r"localhost|127\.0\.0\.1|example\.|change.?(this|me)|sqlite|^(dev|development|local)$", re.IGNORECASE
)
_SECRET: Final = re.compile(r"SECRET|PASS|TOKEN|KEY|DSN|_UR[LI]")


def set_production_variables(
    variables: Sequence[EnvVariableUse], modules: Sequence[ProjectModule], found: ProjectDescription
) -> None:
    """Switch debugging off, choose production's configuration, and name the keys to generate."""
    for each in variables:
        if each.name in found.environment or each.name in found.generated:
            continue
        # Inside another setting, such as STORAGES, it is the key of somebody else's service.
        is_own = each.setting_name == "SECRET_KEY" and each.keys[:-1] in ((), ("config",), ("conf",))
        if _RANDOM.fullmatch(each.name) or is_own:
            if not each.name.endswith(("_FILE", "_PATH")):
                found.generated.append(each.name)
                found.safeguards[each.name] = "the application may use a value that is in git"
        elif (value := _choose_production_value(each, modules)) is not None:
            found.environment[each.name] = value
            found.safeguards[each.name] = AS_IN_DEVELOPMENT


def _choose_production_value(variable: EnvVariableUse, modules: Sequence[ProjectModule]) -> str | None:
    name, default = variable.name, variable.default or ""
    if name == "DYNO":
        # Many projects take this variable of Heroku as the sign of production.
        return "web.1"
    if re.fullmatch(r"(\w+_)?DEBUG", name) and (variable.setting_name == "DEBUG" or name == "DEBUG"):
        if variable.is_text:
            return "" if default or variable.is_required else None
        if variable.is_required:
            return "0" if "int(" in variable.code else "False"
        return _OPPOSITES.get(default)
    if variable.setting_name == "DEBUG" and re.match(r"not |'\w+' not in ", variable.code):
        return "1"
    if _IN_PRODUCTION.fullmatch(name):
        spelled = (each for each in variable.choices if each in _OPPOSITES)
        return next(spelled, "1" if "int(" in variable.code else "True")
    return _production_config_name(variable, modules) if _is_stage_variable(variable, modules) else None


def _is_stage_variable(variable: EnvVariableUse, modules: Sequence[ProjectModule]) -> bool:
    """The mode of another service, such as PAYPAL_MODE, is the user's to choose."""
    found = _STAGE.fullmatch(variable.name)
    own = {"", "APP", "DJANGO", "FLASK", "FASTAPI", "PYTHON"}
    own |= {each.path.partition("/")[0].upper() for each in modules}
    return bool(found and ((found[1] or "_")[:-1] in own or variable.setting_name == "DEBUG"))


def _production_config_name(variable: EnvVariableUse, modules: Sequence[ProjectModule]) -> str | None:
    default = variable.default or ""
    takes_class = "from_object(os" in variable.code or variable.name == "APP_SETTINGS"
    if re.search(r"\.\w*(Dev|Local)\w*$", default) or (takes_class and not default):
        return _find_production_class(modules)
    choices = (*variable.choices, default)
    if not any(_DEVELOPMENT.fullmatch(each) or each.startswith("prod") for each in choices):
        return None
    source = variable.code if "Literal" in variable.code else "".join(e.text for e in modules)
    spelled = re.search(r"""["'](production|prod)["']""", f"{choices}{source}", re.IGNORECASE)
    return spelled[1] if spelled else None if "Literal" in variable.code else "production"


def _find_production_class(modules: Sequence[ProjectModule]) -> str | None:
    for module in (each for each in modules if "class Prod" in each.text):
        for node in module.tree.body:
            if isinstance(node, ast.ClassDef) and node.name.startswith("Prod"):
                return f"{dotted_module_name(module.path)}.{node.name}"
    return None


def describe_declared_values(
    project: ProjectFiles, variables: Sequence[EnvVariableUse], found: ProjectDescription
) -> None:
    """Set the variables that the code takes for granted, because its image or platform has them."""
    for each in variables:
        is_expected = each.is_required or f"environ['{each.name}']" in each.code
        is_set = each.name in (*found.environment, *found.generated)
        if not is_expected or is_set or re.search(f"{_SECRET.pattern}|HOST|DEBUG", each.name):
            continue
        value = platform_files.find_production_value(project, each.name)
        if re.fullmatch(r"\w[\w.-]*", value) and not _PLACEHOLDER.search(value):
            found.environment[each.name] = value
            found.safeguards[each.name] = f"{each.path} may fail"
            found.guesses.append(f"{each.path} needs {each.name}. The project declares {value}.")


def describe_dotenv(project: ProjectFiles, variables: Sequence[EnvVariableUse], found: ProjectDescription) -> set[str]:
    """Keep a committed .env for development out of the release.  Returns the variables that stay.

    An empty variable can't always override such a file, so the build removes it.
    """
    staying, required = set[str](), {each.name for each in variables if each.is_required}
    above = "../" * len(project.directory.split("/")) if project.directory != "." else ""
    for path in filter(project.has_file, dict.fromkeys((".env", f"{above}.env", ".flaskenv"))):
        text = io.StringIO(project.read_text(path))
        values = {k: v or "" for k, v in dotenv_values(stream=text, interpolate=False).items()}
        local = {
            name
            for name, value in values.items()
            if _PLACEHOLDER.search(value) or (name.endswith("DEBUG") and value in _OPPOSITES)
        }
        if not local:
            staying |= values.keys()
            continue
        found.build.insert(0, f"rm -f {quote(path)}")
        found.guesses.append(f"{path} is in git and is for development, so the build removes it.")
        for name in sorted(required & values.keys() - local - {*found.generated}):
            if not _SECRET.search(name) and not re.search(r"[{\x00-\x1f]", values[name]):
                found.environment.setdefault(name, values[name])
    return staying
