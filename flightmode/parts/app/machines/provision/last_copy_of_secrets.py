"""Keeps an empty `app.secrets_file` from erasing what may be the only copy of the application's secrets.  Pure."""

import tomllib
from collections.abc import Iterator
from typing import Final

from flightmode.config import Config
from flightmode.config.rules.uploads_rules import list_upload_variables
from flightmode.model.app import app_paths, uploads
from flightmode.model.text.plural import join_first_names
from flightmode.parts.app.machines.provision.environment import parse_environment_file
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.facts.host_facts import HostFacts

_FLIGHTMODE_VARIABLES: Final = ("PORT", "DATABASE_URL", "CACHE_URL", "QUEUE_URL")
_MOST_NAMES_SHOWN: Final = 3


def list_secret_obstacles(config: Config, host: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """Refuse a host that has secrets, and would get none although flightmode.toml names a file for them."""
    contents = [file.content for file in host.app_files if file.path == app_paths.ENVIRONMENT]
    if config.app.secrets_file is None or not contents:
        return
    not_secret = {*_FLIGHTMODE_VARIABLES, *config.app.environment, *list_upload_variables(config)}
    installed = facts.app.variables - not_secret - _parse_plain_variables(facts.toml)
    wanted = parse_environment_file(contents[0]).keys() - not_secret
    if installed and not wanted:
        yield (
            f"would lose all of the application's secrets ({join_first_names(sorted(installed), _MOST_NAMES_SHOWN)}), "
            f"because {config.app.secrets_file} has none. Restore that file from {app_paths.ENVIRONMENT} there: "
            "see docs/how-to/lost-directory.md. To delete them, remove app.secrets_file from flightmode.toml"
        )


def _parse_plain_variables(toml: bytes) -> set[str]:
    """Return the variables that a host's own flightmode.toml sets, or none if that is damaged."""
    try:
        tables = tomllib.loads(toml.decode("utf-8-sig"))
        return {*tables["app"].get("environment", ()), *(uploads.VARIABLES if tables.get("uploads") else ())}
    except ValueError, KeyError, TypeError, AttributeError:
        return set()
