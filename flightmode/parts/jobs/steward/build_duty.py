"""Builds the steward's duty `jobs`."""

from flightmode.alerts.status_client import ApiStatusClient
from flightmode.config import locations_of
from flightmode.config.derived.derived_values import api_url, jobs_of
from flightmode.model.app.jobs import JOBS_DUTY
from flightmode.model.monitoring.status import Status
from flightmode.parts.jobs.postgres.claims import JobsDatabase
from flightmode.parts.jobs.steward.job_upkeep_duty import EVERY_S, JobsDuty
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.settings import APPLICATION
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.hooks import StewardSetup


def build_job_duty(setup: StewardSetup) -> Duty:
    """Build the duty on a database node of a cluster that has jobs."""
    config, node = setup.config, setup.node

    async def drained() -> tuple[str, ...]:
        if not config.entry.domains:
            return ()
        # Imported here, because a cluster without an entry does not need it.
        from flightmode.parts.entry.state.records import EntryRecords

        records = EntryRecords(setup.store, config.cluster.name)
        return tuple(sorted(each.machine for each in (await records.read()).wishes.value.drains))

    declared = config.databases.get(config.app.database)
    role = APPLICATION if declared is None else declared.owner
    database = JobsDatabase(setup.postgres_config(), role)
    places = locations_of(config, node)

    async def has_release() -> bool | None:
        client = ApiStatusClient(node, {node: api_url(config, node)}, fast_client_context(places.tls_dir))
        return has_deployed_release(await client.status())

    room = GuardedPath(places.state_dir, "steward")
    watch = JobsDuty(jobs_of(config), database, drained, room, has_release)
    return Duty(JOBS_DUTY, DutyPlacement.LEADER, EVERY_S, watch.work)


def has_deployed_release(status: Status | None) -> bool | None:
    """Return whether a machine reports a release in this status.  None: it is unknown.

    A cluster that `provision` has not installed lists no machines, and counts as deployed.
    """
    if status is None:
        return None
    if not status.app or any(each.release for each in status.app):
        return True
    return False if any(each.known for each in status.app) else None
