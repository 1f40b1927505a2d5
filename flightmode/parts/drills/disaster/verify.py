"""Checks that a disaster drill's copy is a working cluster with production's databases."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.errors import DatabaseNotMade, DisasterDrillFailed
from flightmode.operations.checks.health import lacks
from flightmode.operations.clients.psql import Superuser
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.drills.disaster.machines import hosts_of
from flightmode.parts.drills.disaster.port import Access
from flightmode.postgres.settings import member_of

COMMIT: Final = r"""BEGIN;
DROP SCHEMA IF EXISTS flightmode_disaster CASCADE;
CREATE SCHEMA flightmode_disaster;
CREATE TABLE flightmode_disaster.commits AS SELECT now() AS at;
SELECT pg_current_wal_insert_lsn() AS written \gset
COMMIT;
SELECT json_build_object(
    'standbys', (SELECT coalesce(json_agg(application_name), '[]') FROM pg_stat_replication
                 WHERE sync_state IN ('sync', 'quorum') AND flush_lsn > :'written'),
    'databases', (SELECT json_object_agg(datname, pg_database_size(oid) ORDER BY datname)
                  FROM pg_database WHERE NOT datistemplate));
"""
"""It makes its own table.  One that exists may be another role's, with a trigger."""


@dataclass(frozen=True, slots=True)
class Verified:
    """What the copy has shown."""

    primary: str
    standby: str
    """The node that had the commit on its disk when the commit returned."""
    databases: Mapping[str, int]
    """Their sizes in bytes."""


async def verify(copy: ClusterDir, declared: Collection[str], access: Access) -> Verified:
    """Commit a row.  `declared` are production's [databases].  Raises DisasterDrillFailed."""
    status = await access.status(copy)
    if lacking := lacks(status):
        raise DisasterDrillFailed(f"the copy is not healthy: {'; '.join(lacking)}")
    primary = str(status["writes"])
    async with access.remotes(copy, [e for e in hosts_of(copy) if e.name == primary]) as remotes:
        server = Superuser(copy.config, primary, remotes[primary])
        try:
            said = json.loads(await server.run("commit a row", COMMIT))
        except DatabaseNotMade as failure:
            raise DisasterDrillFailed(failure.message) from None
    standby = next(filter(None, map(member_of, said["standbys"])), None)
    if standby is None:
        raise DisasterDrillFailed("the copy took a commit, but no synchronous standby has it")
    if missing := [each for each in declared if each not in said["databases"]]:
        raise DisasterDrillFailed(f"the backups lack these of [databases]: {', '.join(missing)}")
    return Verified(primary, standby, said["databases"])
