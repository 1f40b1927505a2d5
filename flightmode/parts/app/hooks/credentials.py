"""Recovers the application's secrets for `regain`."""

import re
from pathlib import Path

from flightmode.config import Config
from flightmode.model.app.uploads import KEY_FILES, KEY_VARIABLES
from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.parts.app.machines.provision.environment import parse_environment_file, recover_secrets_file
from flightmode.pki.private_files import make_private_directory, write_private


def _save_app_secrets(config: Config, home: Path, etc: Path) -> None:
    """Save the application's secrets, if they were in the directory and this node has them."""
    path, environment = config.app.secrets_file, etc / "app" / "environment"
    if path is not None and path.resolve().is_relative_to(home.resolve()) and environment.exists():
        make_private_directory(path.parent)
        write_private(path, recover_secrets_file(environment.read_bytes(), config, home))


def _save_uploads_key(config: Config, home: Path, etc: Path) -> None:
    """Save the key of [uploads], which a node has only in the application's environment."""
    environment = etc / "app" / "environment"
    if not (config.uploads.bucket and environment.exists()):
        return
    variables = parse_environment_file(environment.read_bytes())
    for name, variable in zip(KEY_FILES, KEY_VARIABLES, strict=True):
        if variable in variables:
            write_private(home / "secrets" / name, re.sub(r"\\(.)", r"\1", variables[variable]) + "\n")


def _recover_files(config: Config, home: Path, etc: Path) -> None:
    _save_app_secrets(config, home, etc)
    _save_uploads_key(config, home, etc)


HOOKS = CredentialHooks(recover_files=_recover_files)
