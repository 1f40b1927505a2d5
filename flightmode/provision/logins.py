"""The passwords with which applications log in, as the operator's directory has them."""

from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.databases import APP, logins, owner_of, secret_of
from flightmode.model.database_url import database_url
from flightmode.pki import make_secrets, read_secret
from flightmode.pki.files import make_directory
from flightmode.pki.password_changes import CHANGES, changes_in, note_change
from flightmode.pki.passwords import BOTH, old_and_new

_ANYWHERE: Final = {"0.0.0.0": "127.0.0.1", "::": "::1", "*": "127.0.0.1"}


def password_of(home: Path, role: str) -> str:
    """Return a role's password.  A new owner gets one now.  Raises FileMissing, FileUnsafe."""
    if role != APP and not (home / "secrets" / secret_of(role)).exists():
        make_directory(home / "secrets")
        note_change(home / "secrets", secret_of(role))
        make_secrets(home / "secrets", (secret_of(role),))
    return read_secret(home / "secrets", secret_of(role))


def files_of_logins(config: Config, home: Path) -> dict[str, bytes]:
    """Return the files that proxies and database nodes need besides secrets/app, by their path."""
    files = {}
    for role in logins(config):
        name = secret_of(role)
        if role != APP:
            files[f"secrets/{name}"] = f"{password_of(home, role)}\n".encode()
        if (home / "secrets" / f"{name}{BOTH}").exists():
            both = old_and_new(home / "secrets", name) or ()
            files[f"secrets/{name}{BOTH}"] = "".join(f"{each}\n" for each in both).encode()
    if changes := changes_in(home / "secrets"):
        files[f"secrets/{CHANGES}"] = "".join(f"{each}\n" for each in changes).encode()
    return files


def proxy_host(config: Config) -> str:
    """Return the address at which a machine reaches its own proxy."""
    return _ANYWHERE.get(config.proxy.host, config.proxy.host)


def url_of(config: Config, home: Path, database: str, *, host: str | None = None) -> str:
    """Return `DATABASE_URL` for the database's owner, through the proxy of the same machine.

    `home` is the directory of flightmode.toml.  Raises FileMissing, FileUnsafe.
    """
    owner = owner_of(config, database)
    return database_url(
        host=host or proxy_host(config),
        port=config.proxy.port,
        user=owner,
        password=password_of(home, owner),
        database=database,
    )
