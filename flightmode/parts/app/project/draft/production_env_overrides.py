"""Keeps what a project has for development out of production: DEBUG, keys, a committed .env."""

import re
from collections.abc import Sequence
from typing import Final

from flightmode.parts.app.project.draft import platform_files
from flightmode.parts.app.project.draft.compose_syntax import read_env_file
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.env_variables import EnvVariableUse
from flightmode.parts.app.project.draft.value_kinds import PLACEHOLDER_VALUE, is_secret
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.shell_template import sh

_OPPOSITES: Final = {"True": "False", "true": "false", "TRUE": "FALSE", "1": "0", "on": "off", "yes": "no"}
_RANDOM: Final = re.compile(
    r"((DJANGO|FLASK|APP|JWT|SESSION|CSRF|WTF_CSRF|AUTH)_)?SECRET(_KEY)?|SECURITY_PASSWORD_SALT"
    r"|(DJANGO_|FIRST_|INITIAL_)?(ADMIN|SUPERUSER)_PASSWORD"
)
"""Not every …_SECRET_KEY: that of a bucket or of a payment service is the user's to give."""
_STAGE: Final = re.compile(r"((DJANGO|FLASK|FASTAPI|APP)_)?(ENV|ENVIRONMENT|STAGE)|FLASK_CONFIG")
"""The mode of another service, such as PAYPAL_ENV, is the user's to choose."""


def set_production_variables(variables: Sequence[EnvVariableUse], source: str, draft: ProjectDescription) -> None:
    """Switch debugging off, choose production's configuration, and name the keys to generate.

    An image chooses its own configuration, and gets a password only in place of one that it has or needs.
    """
    for variable in variables:
        if variable.name in draft.environment or variable.name in draft.generated:
            continue
        if _RANDOM.fullmatch(variable.name) or variable.own_setting_name in ("SECRET_KEY", "JWT_SECRET_KEY"):
            is_unset = not (variable.default or variable.is_required or variable.is_declared)
            is_spare = draft.dockerfile and is_unset and variable.name.endswith("PASSWORD")
            if not is_spare and not variable.name.endswith(("_FILE", "_PATH")):
                draft.generated.append(variable.name)
        elif draft.dockerfile and not variable.name.endswith("DEBUG"):
            continue
        elif (value := _choose_production_value(variable, source)) is not None:
            draft.environment[variable.name] = value


def _choose_production_value(variable: EnvVariableUse, source: str) -> str | None:
    name = variable.name
    default = variable.default or ""
    if name == "DYNO":
        # Many projects take this variable of Heroku as the sign of production.
        return "web.1"
    if name == "LOG_TO_STDOUT" and default not in _OPPOSITES:
        # A release is read-only, so it can't hold a log file.
        return next((on for on, off in _OPPOSITES.items() if off == default), "1")
    if name == "DJANGO_ADMIN_URL" and variable.is_required:
        return "admin/"
    if re.fullmatch(r"((DJANGO|FLASK|APP)_)?DEBUG", name) or name[-5:] == variable.setting_name == "DEBUG":
        if variable.is_text:
            return "" if default or variable.is_required else None
        if variable.is_required:
            return "0" if "int(" in variable.code else "False"
        return _OPPOSITES.get(default)
    if not _STAGE.fullmatch(name) or "." in default:
        return None
    has_choices = "Literal" in variable.code
    if spelled := re.search(r"""(?i)["'](production|prod)["']""", variable.code + ("" if has_choices else source)):
        return spelled[1]
    return "production" if default in ("dev", "development", "local") and not has_choices else None


def describe_declared_values(
    project: ProjectFiles, variables: Sequence[EnvVariableUse], draft: ProjectDescription
) -> None:
    """Set the variables that the code takes for granted, because its image or platform has them."""
    known = {*draft.environment, *draft.generated}
    draft.generated += (name for name in platform_files.list_random_secrets(project) if name not in known)
    for variable in () if draft.dockerfile else variables:
        is_expected = variable.is_required or f"environ['{variable.name}']" in variable.code
        is_set = variable.name in (*draft.environment, *draft.generated)
        if not is_expected or is_set or re.search("_UR[LI]|HOST|DEBUG", variable.name):
            continue
        value = platform_files.find_production_value(project, variable.name)
        if (
            re.fullmatch(r"\w[\w.-]*", value)
            and not PLACEHOLDER_VALUE.search(value)
            and not is_secret(variable.name, value)
        ):
            draft.environment[variable.name] = value


def describe_dotenv(project: ProjectFiles, variables: Sequence[EnvVariableUse], draft: ProjectDescription) -> set[str]:
    """Keep a committed .env for development out of the release.  Returns the variables that stay.

    An empty variable can't always override such a file, so the build removes it.
    """
    staying = set[str]()
    required = {variable.name for variable in variables if variable.is_required}
    above = "../" * len(project.directory.split("/")) if project.directory != "." else ""
    for path in filter(project.has_file, dict.fromkeys((".env", f"{above}.env", ".flaskenv"))):
        values = read_env_file(project, path)
        local = {
            name
            for name, value in values.items()
            if PLACEHOLDER_VALUE.search(value) or (name.endswith("DEBUG") and value in _OPPOSITES)
        }
        if not local:
            staying |= values.keys()
            continue
        if draft.dockerfile:
            draft.gaps.append(f"{path} is for development, and the image would have it. Add it to .dockerignore.")
            continue
        draft.build.insert(0, sh(t"rm -f {path}"))
        draft.guesses.append(f"{path} is in git and is for development, so the build removes it.")
        for name in sorted(required & values.keys() - local - {*draft.generated}):
            if (
                not is_secret(name, values[name])
                and not re.search("_UR[LI]", name)
                and not re.search(r"[{\x00-\x1f]", values[name])
            ):
                draft.environment.setdefault(name, values[name])
    return staying
