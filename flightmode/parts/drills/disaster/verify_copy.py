"""Checks that a disaster drill's copy is a working cluster with production's databases."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import DatabaseNotMade, DisasterDrillFailed
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.drills.disaster.claim_and_release_spares import wanted_host_states
from flightmode.parts.drills.disaster.machine_access_interface import DisasterDrillAccess
from flightmode.postgres.settings import member_slot_name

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
class CopyVerification:
    """What the copy has shown."""

    primary: str
    standby: str
    """The node that had the commit on its disk when the commit returned."""
    databases: Mapping[str, int]
    """Their sizes in bytes."""


async def verify_copy(copy: ClusterDir, declared: Collection[str], access: DisasterDrillAccess) -> CopyVerification:
    """Commit a row.  `declared` are production's [databases].  Raises DisasterDrillFailed."""
    status = await access.fetch_copy_status(copy)
    if lacking := list_health_problems(status):
        raise DisasterDrillFailed(f"the copy is not healthy: {'; '.join(lacking)}")
    primary = str(status.writes)
    async with access.connect_to_hosts(copy, [e for e in wanted_host_states(copy) if e.name == primary]) as remotes:
        server = SuperuserPsql(copy.config, primary, remotes[primary])
        try:
            said = json.loads(await server.run_script("commit a row", COMMIT))
        except DatabaseNotMade as failure:
            raise DisasterDrillFailed(failure.message) from None
    standby = next((n for n in list_database_nodes(copy.config) if member_slot_name(n) in said["standbys"]), None)
    if standby is None:
        raise DisasterDrillFailed("the copy took a commit, but no synchronous standby has it")
    if missing := [each for each in declared if each not in said["databases"]]:
        raise DisasterDrillFailed(f"the backups lack these of [databases]: {', '.join(missing)}")
    return CopyVerification(primary, standby, said["databases"])
