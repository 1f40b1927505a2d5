"""Checks, before anything changes, that a node can get its PostgreSQL and keeps its extensions."""

import json
import re
from collections.abc import Collection
from dataclasses import replace

from flightmode.backups.pgbackrest.settings import PROGRAM
from flightmode.config import Config
from flightmode.config.derived.derived_values import postgres_parameters
from flightmode.model.postgres.extension_catalog import (
    KNOWN,
    PRELOAD,
    extension_packages,
    look_up_extension,
    parse_library_list,
)
from flightmode.postgres.conf.dry_run import AUTO
from flightmode.provision.commands.psql_commands import sql_script_command
from flightmode.provision.commands.symlink_safe_commands import render_as_user
from flightmode.provision.databases.database_sql import INSTALLED
from flightmode.provision.desired.desired_state import DesiredHost, HostRole
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.packages.install_postgres_packages import (
    RequiredPackages,
    required_packages,
    simulate_install,
)
from flightmode.provision.packages.supported_distros import find_distro_release
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

DATABASES = """
SELECT json_agg(datname ORDER BY datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2
"""
"""The databases that accept a session.  -2 marks one whose DROP was interrupted."""
_CONTROL = re.compile(r"/extension/([^/\n]+)\.control$", re.MULTILINE)
_ALTERED = re.compile(rf"^\s*{PRELOAD}\s*=?\s*'(.*)'", re.IGNORECASE | re.MULTILINE)


def find_uncertain_packages(config: Config, wanted: DesiredHost, facts: HostFacts) -> RequiredPackages | None:
    """Return the node's needs, if it lacks a package that its distribution may not have.  Pure."""
    if wanted.role is not HostRole.DATABASE:
        return None
    major, needs = config.cluster.postgres_major, required_packages(config)
    missing = {*needs.packages} - facts.packages
    system = find_distro_release(facts.distribution, facts.version)
    if system is not None and system.postgres == major:
        missing -= {f"postgresql-{major}", PROGRAM}
    elif PROGRAM in needs.packages and _parse_version(facts.backrest) < _parse_version(needs.backrest):
        missing.add(PROGRAM)
    return needs if missing else None


def _parse_version(version: str) -> list[int]:
    return [int(each) for each in re.findall(r"\d+", version.partition("-")[0])] or [0]


async def add_apt_simulation(config: Config, wanted: DesiredHost, facts: HostFacts, remote: RemoteHost) -> HostFacts:
    """Add what apt says about the packages that the node lacks.  Raises HostUnreachable."""
    needs = find_uncertain_packages(config, wanted, facts)
    if needs is None or find_distro_release(facts.distribution, facts.version) is None:
        return facts
    return replace(facts, trial=await simulate_install(remote, needs))


async def find_overridden_preloads(
    config: Config, wanted: DesiredHost, facts: HostFacts, remote: RemoteHost
) -> list[str]:
    """Report the new preloads that ALTER SYSTEM would undo.  Raises HostUnreachable.

    The sentence continues after the host's name.
    """
    new = [e for e in config.postgres.extensions if look_up_extension(e).preload and e not in facts.extensions]
    if not (new and facts.has_data):
        return []
    path = f"{wanted.data_dir}/{AUTO}"
    look = sh(t"[ ! -e {path} ] || grep -i {PRELOAD} {path}")
    ran = await remote.run(render_as_user(wanted.postgres_user, look))
    if ran.status not in (0, 1):  # 1 means that no line matches.
        return [
            f"can't tell whether ALTER SYSTEM has set {PRELOAD}, because {path} can't be read: "
            "check that node's disk, and run the command again"
        ]
    settings = _ALTERED.findall(ran.out)
    lost = [e for e in new if settings and look_up_extension(e).preload not in parse_library_list(settings[-1])]
    if not lost:
        return []
    return [
        f"would not preload {', '.join(lost)}, because ALTER SYSTEM has set {PRELOAD} = "
        f"'{settings[-1]}' there. Put that value into [postgres.parameters], and run `ALTER SYSTEM "
        f"RESET {PRELOAD}` on that node"
    ]


def list_dropped_extensions(config: Config, before: Collection[str]) -> set[str]:
    """Return the extensions that lose their package or preload, compared with `before`.  Pure.

    The package stays on today's nodes, but the next new node would not get it.
    """
    major, gone = config.cluster.postgres_major, _list_dropped_packages(config, before)
    setting = next((text for name, text in postgres_parameters(config) if name.lower() == PRELOAD), "")
    unloaded = {look_up_extension(name).preload for name in before} - {"", *parse_library_list(setting)}
    return {
        name
        for name, each in KNOWN.items()
        if each.preload in unloaded or gone.intersection(extension_packages([name], major))
    }


def _list_dropped_packages(config: Config, before: Collection[str]) -> set[str]:
    major = config.cluster.postgres_major
    return {*extension_packages(before, major)} - {*extension_packages(config.postgres.extensions, major)}


async def find_dropped_but_used(config: Config, wanted: DesiredHost, facts: HostFacts, remote: RemoteHost) -> list[str]:
    """Report each extension that flightmode.toml gives up while a database has it.

    Each sentence continues after the host's name.  Raises HostUnreachable.
    """
    if wanted.role is not HostRole.DATABASE or facts.serves is None:
        return []
    leaving = list_dropped_extensions(config, facts.extensions)
    if packages := _list_dropped_packages(config, facts.extensions):
        # A package may have more extensions than `KNOWN` names, like plperlu.
        files = await remote.run(sh(t"dpkg-query -L {sorted(packages)}"))
        leaving |= {*_CONTROL.findall(files.out)}
    if not leaving:
        return []

    async def ask(database: str, query: str) -> list[str] | None:
        done = await remote.run(sql_script_command(config, wanted.name, database), stdin=query.encode())
        return json.loads(done.out) if done.status == 0 else None

    names = await ask("postgres", DATABASES)
    found = {name: await ask(name, INSTALLED) for name in names or ()}
    if names is None or None in found.values():
        listed = ", ".join(sorted(leaving.intersection(facts.extensions) or leaving))
        return [
            f"can't tell whether a database still uses {listed}, because its PostgreSQL does not "
            "answer: put it back into postgres.extensions until the cluster is healthy"
        ]
    return [
        f"has the extension {name} in the database {database}, but postgres.extensions no longer "
        f"names it: put it back, or first run `DROP EXTENSION {name}` on the primary"
        for database, installed in found.items()
        for name in sorted(leaving.intersection(installed or ()))
    ]
