"""The owners of [databases] in flightmode.toml, and the rules for their names."""

import re
from collections.abc import Iterator
from typing import Final

from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config
from flightmode.model.app.app_role import APP

OWNER_SECRET: Final = "owner-"
_LONGEST_BYTES: Final = 63
"""PostgreSQL silently cuts longer names."""
_OWNER: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,62}")
"""An owner's name is also used for the file with its password."""
_NO_OWNER: Final = re.compile(r"postgres|public|none|all|pg_.*|flightmode_.*")
_NO_DATABASE: Final = {
    "postgres": "PostgreSQL's own database",
    "template0": "PostgreSQL's own database",
    "template1": "PostgreSQL's own database",
    "flightmode": "the proxy's console",
    "flightmode_jobs": "the database of [jobs]",
    "flightmode_drills": "the database of drills",
}


def database_owner(config: Config, database: str) -> str:
    """Return the role that logs in to a database.  It is `app` if the database is not declared."""
    return config.databases[database].owner if database in config.databases else APP


def app_login_roles(config: Config) -> tuple[str, ...]:
    """Return the roles whose passwords Flightmode keeps for applications, `app` first."""
    return tuple(dict.fromkeys((APP, *(each.owner for each in config.databases.values()))))


def is_valid_owner_name(role: str) -> bool:
    """Whether a database's owner may have this name."""
    return bool(_OWNER.fullmatch(role)) and not _NO_OWNER.fullmatch(role)


def password_file_name(role: str) -> str:
    """Return the name of the file in secrets/ with the password of one of `app_login_roles`."""
    return APP if role == APP else f"{OWNER_SECRET}{role}"


def database_name_problem(name: str) -> str | None:
    """Say why an application's database can't have this name, or return None."""
    if not 0 < len(name.encode()) <= _LONGEST_BYTES:
        return f"the name must have 1 to {_LONGEST_BYTES} bytes"
    if name in _NO_DATABASE:
        return f"this is the name of {_NO_DATABASE[name]}: choose another"
    return None


def check_database_settings(config: Config) -> Iterator[ConfigProblem]:
    """Check the names in [databases], and that two tables don't disagree about one owner."""
    may_create: dict[str, tuple[str, bool]] = {}
    for name, each in config.databases.items():
        path = f"databases.{name}"
        if problem := database_name_problem(name):
            yield ConfigProblem(path, problem)
        if _OWNER.fullmatch(each.owner) is None:
            text = "must consist of letters, digits, _ and - (at most 63)"
            yield ConfigProblem(f"{path}.owner", f'found "{each.owner}", {text}')
        elif _NO_OWNER.fullmatch(each.owner):
            text = 'which is reserved: use "app", or a name of your own'
            yield ConfigProblem(f"{path}.owner", f'found "{each.owner}", {text}')
        if each.createdb is not None:
            first, may = may_create.setdefault(each.owner, (name, each.createdb))
            if may != each.createdb:
                text = f"contradicts databases.{first}.createdb, which has the same owner"
                yield ConfigProblem(f"{path}.createdb", text)
