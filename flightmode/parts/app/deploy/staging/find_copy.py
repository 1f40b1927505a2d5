"""Finds the staging copy for the staging site, and the password that it has."""

import csv
import time
from dataclasses import dataclass, field
from shlex import join

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.config.rules.database_owner_rules import database_owner
from flightmode.errors import HostUnreachable, StagingCopyUnusable
from flightmode.model.app.database_url import database_url
from flightmode.model.backups.staging_copy_record import HOME, StagingCopyRecord
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.app.machines.links import Connect, run_on_each
from flightmode.parts.staging.proxy.settings import USERS
from flightmode.store import codec


@dataclass(frozen=True, slots=True)
class StagingCopyAccess:
    """A copy that accepts clients."""

    node: str
    staged: StagingCopyRecord
    url: str = field(repr=False)
    """Leads to `app.database`, through the copy's proxy."""


async def find_copy(cluster_dir: ClusterDir, connect: Connect) -> StagingCopyAccess:
    """Return the newest copy.  Raises StagingCopyUnusable."""
    silent: list[str] = []

    async def ask(node: str) -> StagingCopyAccess | None:
        try:
            return await _read_copy(cluster_dir, connect, node)
        except HostUnreachable:
            silent.append(node)
            return None

    nodes = list_database_nodes(cluster_dir.config)
    if found := [each for each in (await run_on_each(nodes, ask)).values() if each is not None]:
        return max(found, key=lambda each: each.staged.made_wall_s)
    answering = [each for each in nodes if each not in silent] or nodes
    but = f", unless {' or '.join(sorted(silent))} has one, which does not answer" if silent else ""
    raise StagingCopyUnusable(
        f"there is no staging copy{but}. The site runs only against a copy, so make one first",
        hint=f"flightmode staging up --on {answering[-1]} --scrub scrub.sql",
    )


async def _read_copy(cluster_dir: ClusterDir, connect: Connect, node: str) -> StagingCopyAccess | None:
    config, room = cluster_dir.config, cluster_dir.node_locations(node).staging_dir
    remote = await connect(cluster_dir, node)
    try:
        # Each file is read as its owner, who could have replaced it with a link.
        record = await remote.run(_read_as_user_command(config.postgres.user, f"{room}.json"))
        users = await remote.run(_read_as_user_command(config.postgres.staging_user, f"{room}/{HOME}/{USERS}"))
    finally:
        await remote.close()
    if record.status != 0 or users.status != 0:
        return None
    staged = codec.load(StagingCopyRecord, record.out)
    runs = staged.open and staged.user == config.postgres.staging_user
    if not runs or staged.until_wall_s <= time.time():
        return None
    role = database_owner(config, config.app.database)
    password = dict(csv.reader(users.out.splitlines(), delimiter=" ")).get(role, "")
    if not password or password.startswith(("SCRAM-SHA-256$", "md5")):
        why = "its scrub file has set that password" if password else "that role can't log in there"
        raise StagingCopyUnusable(
            f"the copy on {node} has no password for {role} that the site can use: {why}.\n"
            "Delete the copy, and make one in which Flightmode sets the password.",
            hint=f"flightmode staging down --on {node}",
        )
    url = database_url(
        host=config.nodes[node].host, port=staged.proxy_port, user=role, password=password, database=config.app.database
    )
    return StagingCopyAccess(node, staged, url)


def _read_as_user_command(user: str, path: str) -> str:
    return join(["runuser", "-u", user, "--", "cat", path])
