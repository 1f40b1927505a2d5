"""Decides what is missing of [databases].  It never drops anything, and changes no owner."""

import difflib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from flightmode.config import Config
from flightmode.config.rules.database_owner_rules import password_file_name
from flightmode.model.app.app_role import APP
from flightmode.model.postgres.extension_catalog import KNOWN, OWN_PACKAGE, look_up_extension
from flightmode.postgres.sql import scram_verifier
from flightmode.postgres.sql.connection import HOME
from flightmode.provision.databases import database_sql
from flightmode.provision.databases.database_sql import AvailableExtension


@dataclass(frozen=True, slots=True)
class ExistingRole:
    """A role that exists."""

    is_ours: bool
    logs_in: bool
    createdb: bool
    verifier: str | None = field(repr=False)


@dataclass(frozen=True, slots=True)
class ExistingDatabase:
    """A database that exists."""

    owner: str
    is_open: bool = True
    extensions: Collection[str] = ()


@dataclass(frozen=True, slots=True)
class DatabaseInventory:
    """The declared roles and databases that the primary has, and each node's extensions."""

    primary: str
    roles: Mapping[str, ExistingRole]
    databases: Mapping[str, ExistingDatabase]
    offered: Mapping[str, Mapping[str, AvailableExtension]]


@dataclass(frozen=True, slots=True)
class DatabaseChange:
    """A script for the primary, and the database in which it runs."""

    title: str
    script: str = field(repr=False)
    database: str = HOME


def plan_database_changes(
    config: Config, found: DatabaseInventory, passwords: Mapping[str, str]
) -> list[DatabaseChange]:
    """Return what to run, in order.  `passwords` has the password of each owner."""
    todo = [*_plan_role_changes(config, found, passwords)]
    offered = found.offered[found.primary]
    for name, wanted in config.databases.items():
        there = found.databases.get(name)
        if there is None:
            script = database_sql.create_database(name, wanted.owner)
            todo.append(DatabaseChange(f"create the database {name}, owned by {wanted.owner}", script))
            there = ExistingDatabase(wanted.owner, extensions=("plpgsql",))
        for each in _add_required_extensions(wanted.extensions, offered) if there.is_open else ():
            if each not in there.extensions:
                script = database_sql.create_extension(each, offered.get(each, AvailableExtension()))
                todo.append(DatabaseChange(f"create the extension {each} in {name}", script, name))
    return todo


def _plan_role_changes(
    config: Config, found: DatabaseInventory, passwords: Mapping[str, str]
) -> Iterator[DatabaseChange]:
    """The agents create `app` and set its password.  Other people's roles keep their passwords."""
    for name in _database_owners(config):
        role, password = found.roles.get(name), passwords[name]
        if role is None and name != APP:
            yield DatabaseChange(f"create the role {name}", database_sql.create_role(name, password))
        elif role and role.is_ours and name != APP and not _role_has_password(role, [password]):
            yield DatabaseChange(f"set the password of {name}", database_sql.set_password(name, password))
        said = (each.createdb for each in config.databases.values() if each.owner == name)
        may = next((each for each in said if each is not None), None)
        if may is not None and may != (role is not None and role.createdb):
            title = f"{'allow' if may else 'forbid'} {name} to create databases"
            yield DatabaseChange(title, database_sql.set_createdb(name, may=may))


def describe_differences(
    config: Config, found: DatabaseInventory, accepted: Mapping[str, Collection[str]]
) -> list[str]:
    """Describe what differs from flightmode.toml and stays.  `accepted`: each owner's passwords."""
    told = []
    for name, there in found.databases.items():
        owner = config.databases[name].owner
        if there.owner != owner:
            told.append(
                f"the database {name} belongs to {there.owner}, not to {owner}. It stays so. "
                "Correct `owner` in flightmode.toml, or use ALTER DATABASE in "
                "`flightmode psql --superuser`"
            )
        if not there.is_open:
            told.append(f"the database {name} accepts no connections, so it gets no extensions")
    for name in _database_owners(config):
        role = found.roles.get(name)
        if role is not None and not role.logs_in:
            told.append(f"the role {name} may not log in. It stays so")
        elif role is not None and not _role_has_password(role, accepted[name]):
            told.append(
                f"the role {name} does not have the password in secrets/{password_file_name(name)}, so "
                "`flightmode url` and `flightmode psql` don't work for it. Give it that password "
                f"with `\\password {name}` in `flightmode psql --superuser`"
            )
    return told


def list_missing_extensions(config: Config, found: DatabaseInventory, *, after_rollout: bool = False) -> list[str]:
    """Describe each extension whose files a node lacks.  That node could not take over.

    `after_rollout`: count the packages of `postgres.extensions` as installed.
    """
    anywhere = {name: each for node in found.offered.values() for name, each in node.items()}
    wanted = [name for each in config.databases.values() for name in each.extensions]
    coming = {look_up_extension(name).package for name in config.postgres.extensions} - {""}
    told = []
    for name in _add_required_extensions(wanted, anywhere):
        nodes = [node for node, offered in found.offered.items() if name not in offered]
        # The name of a package does not tell which extensions are in it.
        may_come = name not in KNOWN and any(map(OWN_PACKAGE.fullmatch, config.postgres.extensions))
        if nodes and not (after_rollout and (may_come or look_up_extension(name).package in coming)):
            advice = _missing_extension_hint(name, config.cluster.postgres_major, anywhere)
            told.append(f"the extension {name} is missing on {' and '.join(nodes)}: {advice}")
    return told


def _missing_extension_hint(name: str, major: int, anywhere: Collection[str]) -> str:
    if name in KNOWN and KNOWN[name].package:
        return f'have "{name}" in postgres.extensions, and run `flightmode config apply`'
    similar = difflib.get_close_matches(name, {*anywhere, *KNOWN}, n=1, cutoff=0.8)
    if similar and name not in anywhere:
        return f"did you mean {similar[0]}?"
    return f"add its package to postgres.extensions. `apt-cache search postgresql-{major}-` lists them"


def _add_required_extensions(names: Collection[str], offered: Mapping[str, AvailableExtension]) -> list[str]:
    """Return the extensions and those that they require, each after its requirements."""
    ordered: list[str] = []
    seen: set[str] = set()

    def add(name: str) -> None:
        if name not in seen:
            seen.add(name)
            for each in offered.get(name, AvailableExtension()).requires:
                add(each)
            ordered.append(name)

    for name in names:
        add(name)
    return ordered


def _database_owners(config: Config) -> list[str]:
    return list(dict.fromkeys(each.owner for each in config.databases.values()))


def _role_has_password(role: ExistingRole, passwords: Collection[str]) -> bool:
    return any(scram_verifier.matches_password(role.verifier, each) for each in passwords)
