"""Builds the staging site's environment, and refuses one that has production's values."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import normalize_domain
from flightmode.config.derived.derive_staging_config import derive_staging_config
from flightmode.errors import AppSecretsWrong
from flightmode.model.app.app_environment_placeholders import PLACEHOLDER, fill_placeholders
from flightmode.model.app.cache import QUEUE_DATABASE
from flightmode.model.app.uploads import BUCKET_VARIABLE, KEY_VARIABLES
from flightmode.parts.app.machines.provision.environment import read_app_secrets
from flightmode.parts.app.machines.run_image import USUAL_PORT_VARIABLE
from flightmode.parts.app.uploads.access import build_upload_variables
from flightmode.shell_template import sh

_SECRETS_FILE_KEY: Final = "app.staging.secrets_file"
_TLS: Final = {"PGSSLMODE": "require", "PGCHANNELBINDING": "require"}
"""The copy accepts only TLS.  These are variables, because some drivers would refuse them in the URL."""
_DISTINCTIVE_CHARACTERS: Final = 8
"""A shorter value is compared only with the variable of the same name, because many are `1` or `true`."""
_OWN: Final = "\0"
_OWN_ADDRESS: Final = re.compile(r"([\w+]+://)?[\0*.:@]*(\0|localhost|127\.0\.0\.1)(:\d+)?([/?].*)?")
"""An address on the site's machine, where `_OWN` stands for the site's domain or for a placeholder."""


def build_staging_environment(config: Config, home: Path, database_url: str) -> dict[str, str]:
    """Return the site's variables.  `config` is production's.  Raises like `read_app_secrets`."""
    staging = config.app.staging
    builtin = {"PORT": str(staging.port), USUAL_PORT_VARIABLE: str(config.entry.port), "DATABASE_URL": database_url}
    if config.cache.memory_mb is not None:
        cache_url = f"redis://127.0.0.1:{staging.cache_port}"
        builtin |= {"CACHE_URL": f"{cache_url}/0", "QUEUE_URL": f"{cache_url}/{QUEUE_DATABASE}"}
    builtin |= build_upload_variables(config, home, of_staging=True)
    templates = derive_staging_config(config).app.environment
    return _TLS | builtin | fill_placeholders(templates, builtin) | read_staging_secrets(config, home)


def read_staging_secrets(config: Config, home: Path) -> dict[str, str]:
    """Read the site's secrets file.  Unlike production's, it may override a variable of [app.environment]."""
    site = derive_staging_config(config)
    without_environment = site.model_copy(update={"app": site.app.model_copy(update={"environment": {}})})
    try:
        secrets = read_app_secrets(without_environment, home)
    except AppSecretsWrong as failure:
        text = failure.message.replace("app.secrets_file", _SECRETS_FILE_KEY, 1)
        raise AppSecretsWrong(text, hint=failure.hint_text) from None
    if site.app.secrets_file is not None and config.app.secrets_file is not None:
        site_file = home / site.app.secrets_file
        production_file = home / config.app.secrets_file
        if production_file.exists() and site_file.samefile(production_file):
            text = f"{_SECRETS_FILE_KEY}: {site_file} is production's file. Give the site secrets of its own"
            raise AppSecretsWrong(text, hint=sh(t"ls -l {site_file}"))
    return secrets


def refuse_production_values(config: Config, home: Path) -> None:
    """Raise AppSecretsWrong if the site would get a value of production that the user has not allowed.

    All variables count, because a name doesn't show whether its value gives access to a bucket or an account.
    """
    own_secrets = read_staging_secrets(config, home)
    production_secrets = _read_production_secrets(config, home) if own_secrets else {}
    if not (names := list_production_values(config, own_secrets, production_secrets)):
        return
    secrets_file = config.app.staging.secrets_file or f"a file that {_SECRETS_FILE_KEY} names"
    # The new names are comments, so that pasting the list does not share the bucket too.
    lines = [f'    "{name}",' for name in config.app.staging.shared_variables]
    lines += [f'    # "{name}",' for name in names]
    shared_list = "\n".join(["  shared_variables = [", *lines, "  ]"])
    raise AppSecretsWrong(
        f"the staging site would get production's value in {', '.join(names)}. With production's bucket or key, "
        f"it could change production's files. Nothing was deployed.\nGive each its own value in {secrets_file}. "
        f"If some are safe to share, put this under [app.staging], and remove their #:\n{shared_list}",
        hint="flightmode deploy --help",
    )


def _read_production_secrets(config: Config, home: Path) -> dict[str, str]:
    """The name and the key of production's bucket count too.  The site shares its endpoint and region."""
    uploads = build_upload_variables(config, home)
    private = {name: value for name, value in uploads.items() if name in (BUCKET_VARIABLE, *KEY_VARIABLES)}
    return read_app_secrets(config, home) | private


def list_production_values(
    config: Config, own_secrets: Mapping[str, str], production_secrets: Mapping[str, str]
) -> list[str]:
    """Return the names of the site's variables that have a value of production, except `shared_variables`."""
    shared = config.app.staging.shared_variables
    domain = normalize_domain(config.app.staging.domain)
    templates = derive_staging_config(config).app.environment
    inherited = {name for name, text in templates.items() if not _has_only_own_addresses(text, domain)}
    production = {**config.app.environment, **production_secrets}
    distinctive_values = [
        re.compile(rf"(?<![\w.-]){re.escape(value)}(?![\w.-])")
        for name, value in production.items()
        if len(value) >= _DISTINCTIVE_CHARACTERS and name not in shared
    ]
    copied = {
        name
        for name, value in own_secrets.items()
        if not _has_only_own_addresses(value, domain)
        and (value == production.get(name) or any(pattern.search(value) for pattern in distinctive_values))
    }
    return sorted(((inherited - own_secrets.keys()) | copied).difference(shared))


def _has_only_own_addresses(text: str, domain: str) -> bool:
    """Whether the text is empty, or lists only the site itself, its copy and its cache."""
    marked = PLACEHOLDER.sub(_OWN, text).replace(domain, _OWN)
    return all(_OWN_ADDRESS.fullmatch(word) for word in re.findall(r"[^\s,]+", marked))
