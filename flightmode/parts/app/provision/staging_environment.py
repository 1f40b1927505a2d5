"""Builds the staging site's environment.  No value in it comes from production's secrets."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_staging_config import derive_staging_config
from flightmode.errors import AppSecretsWrong, shell_quote
from flightmode.model.app.app_environment_placeholders import fill_placeholders
from flightmode.model.app.cache import QUEUE_DATABASE
from flightmode.parts.app.provision.environment import read_app_secrets

_KEY: Final = "app.staging.secrets_file"
_TLS: Final = {"PGSSLMODE": "require", "PGCHANNELBINDING": "require"}
"""The copy takes only TLS.  In the URL, some drivers would refuse these two."""
_SECRET_CHARACTERS: Final = 16
"""A shorter value is more likely a switch or a name."""


def build_staging_environment(config: Config, home: Path, database_url: str) -> dict[str, str]:
    """Return the site's variables.  `config` is production's.  Raises like `read_app_secrets`."""
    table = config.app.staging
    ours = {"PORT": str(table.port), "DATABASE_URL": database_url}
    if config.cache.memory_mb is not None:
        cache = f"redis://127.0.0.1:{table.cache_port}"
        ours |= {"CACHE_URL": f"{cache}/0", "QUEUE_URL": f"{cache}/{QUEUE_DATABASE}"}
    templates = derive_staging_config(config).app.environment
    return _TLS | ours | fill_placeholders(templates, ours) | read_staging_secrets(config, home)


def read_staging_secrets(config: Config, home: Path) -> dict[str, str]:
    """Read the site's secrets file.  It may set a variable of [app.environment] too."""
    site = derive_staging_config(config)
    plain = site.model_copy(update={"app": site.app.model_copy(update={"environment": {}})})
    try:
        found = read_app_secrets(plain, home)
    except AppSecretsWrong as wrong:
        text = wrong.message.replace("app.secrets_file", _KEY, 1)
        raise AppSecretsWrong(text, hint=wrong.hint_text) from None
    if site.app.secrets_file is not None and config.app.secrets_file is not None:
        ours, theirs = home / site.app.secrets_file, home / config.app.secrets_file
        if theirs.exists() and ours.samefile(theirs):
            text = f"{_KEY}: {ours} is production's file. Give the site secrets of its own"
            raise AppSecretsWrong(text, hint=f"ls -l {shell_quote(ours)}")
    return found


def find_shared_secrets(staging: Mapping[str, str], production: Mapping[str, str]) -> list[str]:
    """Return the names of the site's variables that hold one of production's secrets."""
    long = {each for each in production.values() if len(each) >= _SECRET_CHARACTERS}
    return sorted(name for name, value in staging.items() if value in long)
