"""The passwords with which applications log in, as the operator's directory has them."""

from pathlib import Path

from flightmode.config import Config
from flightmode.config.rules.database_owner_rules import app_login_roles, database_owner, password_file_name
from flightmode.model.app.app_role import APP
from flightmode.model.app.database_url import database_url
from flightmode.model.hosts.api_and_ssh_address import LOOPBACK_BY_WILDCARD
from flightmode.pki import create_missing_secrets, read_secret
from flightmode.pki.password_change_log import CHANGES, read_password_changes, record_password_change
from flightmode.pki.passwords import BOTH, read_old_and_new_password
from flightmode.pki.private_files import make_private_directory


def read_or_create_password(home: Path, role: str) -> str:
    """Return a role's password.  A new owner gets one now.  Raises FileMissing, FileUnsafe."""
    if role != APP and not (home / "secrets" / password_file_name(role)).exists():
        make_private_directory(home / "secrets")
        record_password_change(home / "secrets", password_file_name(role))
        create_missing_secrets(home / "secrets", (password_file_name(role),))
    return read_secret(home / "secrets", password_file_name(role))


def login_password_files(config: Config, home: Path) -> dict[str, bytes]:
    """Return the files that proxies and database nodes need besides secrets/app, by their path."""
    files = {}
    for role in app_login_roles(config):
        name = password_file_name(role)
        if role != APP:
            files[f"secrets/{name}"] = f"{read_or_create_password(home, role)}\n".encode()
        if (home / "secrets" / f"{name}{BOTH}").exists():
            both = read_old_and_new_password(home / "secrets", name) or ()
            files[f"secrets/{name}{BOTH}"] = "".join(f"{each}\n" for each in both).encode()
    if changes := read_password_changes(home / "secrets"):
        files[f"secrets/{CHANGES}"] = "".join(f"{each}\n" for each in changes).encode()
    return files


def proxy_host(config: Config) -> str:
    """Return the address at which a machine reaches its own proxy."""
    return LOOPBACK_BY_WILDCARD.get(config.proxy.host, config.proxy.host)


def build_database_url(config: Config, home: Path, database: str, *, host: str | None = None) -> str:
    """Return `DATABASE_URL` for the database's owner, through the proxy of the same machine.

    `home` is the directory of flightmode.toml.  Raises FileMissing, FileUnsafe.
    """
    owner = database_owner(config, database)
    return database_url(
        host=host or proxy_host(config),
        port=config.proxy.port,
        user=owner,
        password=read_or_create_password(home, owner),
        database=database,
    )
