"""Finds the staging copy of the database, and the URL with which the staging site logs in to it."""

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
    """A copy that accepts connections."""

    node: str
    staged: StagingCopyRecord
    url: str = field(repr=False)
    """The URL of `app.database` at the copy's proxy, with the password."""


async def find_copy(cluster_dir: ClusterDir, connect: Connect) -> StagingCopyAccess:
    """Return the newest copy.  Raises StagingCopyUnusable."""
    unreachable: list[str] = []

    async def read_node(node: str) -> StagingCopyAccess | None:
        try:
            return await _read_copy(cluster_dir, connect, node)
        except HostUnreachable:
            unreachable.append(node)
            return None

    nodes = list_database_nodes(cluster_dir.config)
    answers = await run_on_each(nodes, read_node)
    if copies := [copy for copy in answers.values() if copy is not None]:
        return max(copies, key=lambda copy: copy.staged.made_wall_s)
    answering = [node for node in nodes if node not in unreachable] or nodes
    caveat = f", unless {' or '.join(sorted(unreachable))} has one, which does not answer" if unreachable else ""
    raise StagingCopyUnusable(
        f"there is no staging copy{caveat}. The site runs only against a copy, so make one first",
        hint=f"flightmode staging up --on {answering[-1]} --scrub scrub.sql",
    )


async def _read_copy(cluster_dir: ClusterDir, connect: Connect, node: str) -> StagingCopyAccess | None:
    """Return the node's copy, or None if it has no running one.  Raises HostUnreachable, StagingCopyUnusable."""
    config = cluster_dir.config
    staging_dir = cluster_dir.node_locations(node).staging_dir
    remote = await connect(cluster_dir, node)
    try:
        # Not as root, because a file's owner could have replaced it with a symbolic link.
        record = await remote.run(_read_as_user_command(config.postgres.user, f"{staging_dir}.json"))
        users = await remote.run(_read_as_user_command(config.postgres.staging_user, f"{staging_dir}/{HOME}/{USERS}"))
    finally:
        await remote.close()
    if record.status != 0 or users.status != 0:
        return None
    staged = codec.load(StagingCopyRecord, record.out)
    is_running = staged.open and staged.user == config.postgres.staging_user
    if not is_running or staged.until_wall_s <= time.time():
        return None
    role = database_owner(config, config.app.database)
    password = dict(csv.reader(users.out.splitlines(), delimiter=" ")).get(role, "")
    if not password or password.startswith(("SCRAM-SHA-256$", "md5")):
        cause = "its scrub file has set that password" if password else "that role can't log in there"
        raise StagingCopyUnusable(
            f"the copy on {node} has no password for {role} that the site can use: {cause}.\n"
            "Delete the copy, and make one in which Flightmode sets the password.",
            hint=f"flightmode staging down --on {node}",
        )
    url = database_url(
        host=config.nodes[node].host, port=staged.proxy_port, user=role, password=password, database=config.app.database
    )
    return StagingCopyAccess(node, staged, url)


def _read_as_user_command(user: str, path: str) -> str:
    return join(["runuser", "-u", user, "--", "cat", path])
