"""Carries each variable that a project declares for production into the draft, or names it as left out."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.config.rules.environment_rules import VARIABLE
from flightmode.errors import ProjectUnfit
from flightmode.model.app.app_environment_placeholders import PLACEHOLDER
from flightmode.parts.app.project.draft.compose_files import read_known_variables
from flightmode.parts.app.project.draft.compose_syntax import as_list, interpolate_env_file, is_known
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.production_compose import ComposeProject, ComposeService
from flightmode.parts.app.project.draft.value_kinds import PLACEHOLDER_VALUE, is_secret
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table

PREDEFINED: Final = ("PORT", "DATABASE_URL", "CACHE_URL", "QUEUE_URL", "HOME", "PATH", "LANG", "USER")
"""Flightmode or systemd sets these."""
_URL: Final = re.compile(r"([\w+]+)://(?:.*@)?([^:/?]+)[^/?]*/?([^?]*).*")
"""Its groups are the scheme, the host and the database."""
_HOST: Final = re.compile(r"([\w.-]+)(:\d+)?")
_HOST_NAME: Final = re.compile(r"(\w*?)(HOST(NAME)?|SERVER|ADDR(ESS)?)")
_PARTS: Final = {"PORT": "port", "USER": "user", "USERNAME": "user", "PASSWORD": "password", "PASS": "password"}
_SECRET: Final = "A secret never goes into flightmode.toml"
_UNKNOWN: Final = "The commit has no value"


@dataclass(frozen=True, slots=True)
class DeclaredVariable:
    """A variable of a Compose file, or of a platform's file."""

    name: str
    value: str | None
    """In the form of compose_syntax.py.  None if the file has only the name."""
    source: str
    is_for_development: bool = False

    @property
    def text(self) -> str:
        return (self.value or "").replace("$$", "$")


def list_service_variables(
    project: ProjectFiles, composed: ComposeProject, service: ComposeService, draft: ProjectDescription
) -> dict[str, DeclaredVariable]:
    """Return the variables of a service's `env_file` and `environment`, and name the files that the commit lacks."""
    variables = {}
    is_for_development = bool(composed.development_sign)
    files = project.repository or project
    for name in service.read_table("env_file"):
        path = service.locate(name)
        if not files.has_file(path):
            draft.left_out.append(
                f"the env_file {path} of {composed.path}. It is not in the commit. Copy production's variables into "
                "the secrets file, except for those that [app.environment] has, DATABASE_URL and PORT."
            )
        try:
            values = interpolate_env_file(files, path, read_known_variables(files, composed.path))
        except ProjectUnfit as error:
            draft.note_unreadable(error)
            continue
        for key, value in values.items():
            variables[key] = DeclaredVariable(key, value, path, is_for_development)
    for key, declared in service.read_table("environment").items():
        variables[key] = DeclaredVariable(key, declared, composed.path, is_for_development)
    return variables


def map_hosts(composed: ComposeProject | None) -> dict[str, ComposeService]:
    """Return the services by each name under which a container reaches them."""
    hosts = dict[str, ComposeService]()
    for service in composed.services if composed else ():
        names = [service.name, service.settings.get("container_name"), service.settings.get("hostname")]
        for network in service.read_table("networks").values():
            names += as_list(find_nested_table(network).get("aliases"))
        hosts |= {str(name): service for name in names if name}
    return hosts


def translate_addresses(variables: Sequence[DeclaredVariable], hosts: Mapping[str, ComposeService]) -> dict[str, str]:
    """Return the cluster's address for each variable that leads to the project's PostgreSQL or Redis."""
    names = {variable.name for variable in variables}
    second_databases = _list_second_databases(variables, hosts)
    values = {}
    for variable in (candidate for candidate in variables if candidate.name not in second_databases):
        service = _find_service(variable, hosts)
        if service is None or service.kind not in ("database", "queue"):
            continue
        ours = "cache" if service.kind == "queue" and "CACHE" in variable.name.upper() else service.kind
        if url := _URL.fullmatch(variable.text):
            is_usual = ours != "database" or url[1] in ("postgres", "postgresql")
            values[variable.name] = f"{{{ours}.url}}" if is_usual else f"{url[1]}://{{database.location}}"
        elif ":" in variable.text:
            values[variable.name] = f"{{{ours}.host}}:{{{ours}.port}}"
        elif host := _HOST_NAME.fullmatch(variable.name):
            values[variable.name] = f"{{{ours}.host}}"
            parts = _PARTS | ({"NAME": "name", "DB": "name"} if ours == "database" else {})
            beside = ((host[1] + end, part) for end, part in parts.items() if host[1] and host[1] + end in names)
            values |= {name: f"{{{ours}.{part}}}" for name, part in beside}
    return values


def _list_second_databases(variables: Sequence[DeclaredVariable], hosts: Mapping[str, ComposeService]) -> set[str]:
    """The application gets one database.  Return the variables with the URL of another, such as that for tests."""
    databases = {
        variable.name: url[3]
        for variable in variables
        if (url := _URL.fullmatch(variable.text)) and url[2] in hosts and hosts[url[2]].kind == "database"
    }
    main = min(databases, key=lambda name: (name != "DATABASE_URL", "TEST" in name), default="")
    return {name for name, database in databases.items() if database != databases[main]}


def _find_service(variable: DeclaredVariable, hosts: Mapping[str, ComposeService]) -> ComposeService | None:
    """A bare word such as `postgres` may also be a user's name, so it counts only in a variable for a host."""
    if url := _URL.fullmatch(variable.text):
        return hosts.get(url[2])
    host = _HOST.fullmatch(variable.text)
    return hosts.get(host[1]) if host and (host[2] or _HOST_NAME.fullmatch(variable.name)) else None


def describe_declared_addresses(addresses: Mapping[str, str], draft: ProjectDescription) -> None:
    """Point the variables at the cluster.  A value from the project's code stays, but no host in place of a URL."""
    for name, value in addresses.items():
        if value.startswith(("{queue.", "{cache.")) and not draft.uses_redis:
            draft.uses_redis = True
            draft.guesses.append(f"{name} leads to Redis, so the cluster gets [cache].")
        has_driver = name == "DATABASE_URL" and re.match(r"postgres(ql)?\+", value)
        if value == "{database.url}" and draft.environment.get(name) == "{database.host}":
            draft.environment[name] = value
        elif has_driver or name not in PREDEFINED:
            draft.environment.setdefault(name, value)


def find_objection(variable: DeclaredVariable, hosts: Mapping[str, ComposeService], *, is_image: bool) -> str:
    """Return why a variable's value can't go into flightmode.toml, or an empty text."""
    text = variable.text
    if variable.is_for_development:
        return "That file is for development"
    if variable.value is None or not is_known(variable.value):
        return _UNKNOWN
    if not text:
        return "The value is empty"
    if is_secret(variable.name, text):
        return _SECRET
    if service := _find_service(variable, hosts):
        return f"The value leads to the service {service.name}, and no such host exists here"
    debugs = variable.name.endswith("DEBUG") and text.lower() in ("1", "true", "yes", "on")
    if debugs or PLACEHOLDER_VALUE.search(text):
        return "The value is an example, or for development"
    if text.startswith("/") and not is_image:
        return "The value seems to be a path in a container"
    if not VARIABLE.fullmatch(variable.name) or not text.isprintable() or PLACEHOLDER.search(text):
        return "[app.environment] can't hold such a name or value"
    return ""


def describe_declared_variables(
    variables: Iterable[DeclaredVariable], hosts: Mapping[str, ComposeService], draft: ProjectDescription
) -> None:
    """Set the variables that have no value yet, and name the rest.  Call it after `needed` and `optional` are set."""
    left_out = defaultdict[tuple[str, str], list[str]](list)
    for variable in variables:
        name = variable.name
        if name in draft.environment or name in draft.generated:
            continue
        if name in PREDEFINED:
            if name != "DATABASE_URL":
                left_out[variable.source, "Flightmode sets that itself"].append(name)
            elif variable.text.startswith(("mysql", "mariadb", "mongodb", "mssql")):
                left_out[variable.source, "It leads to another kind of database, and here to PostgreSQL"].append(name)
            continue
        if not (objection := find_objection(variable, hosts, is_image=bool(draft.dockerfile))):
            draft.environment[name] = variable.text
            continue
        left_out[variable.source, f"{objection}. Set what you need in the secrets file"].append(name)
        if VARIABLE.fullmatch(name):
            (draft.needed if objection in (_SECRET, _UNKNOWN) else draft.optional).append(name)
    draft.needed = sorted({*draft.needed} - {*draft.environment})
    draft.optional = sorted({*draft.optional} - {*draft.environment, *draft.needed})
    draft.left_out += _describe_left_out(left_out)


def _describe_left_out(left_out: Mapping[tuple[str, str], list[str]]) -> Iterator[str]:
    for (source, objection), names in left_out.items():
        yield f"the {'variables' if names[1:] else 'variable'} {', '.join(names)} of {source}. {objection}."
