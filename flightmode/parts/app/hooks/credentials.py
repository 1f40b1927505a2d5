"""Recovers the application's secrets for `regain`."""

from pathlib import Path

from flightmode.config import Config
from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.parts.app.machines.provision.environment import recover_secrets_file
from flightmode.pki.private_files import make_private_directory, write_private


def _save_app_secrets(config: Config, home: Path, etc: Path) -> None:
    """Save the application's secrets, if they were in the directory and this node has them."""
    path, environment = config.app.secrets_file, etc / "app" / "environment"
    if path is not None and path.resolve().is_relative_to(home.resolve()) and environment.exists():
        make_private_directory(path.parent)
        write_private(path, recover_secrets_file(environment.read_bytes(), config, home))


HOOKS = CredentialHooks(recover_files=_save_app_secrets)
