"""Reasons why a node must not start PostgreSQL on its data directory."""

from flightmode.errors import DataDirUnreadable, DataForeign, DataOfOtherVersion, DataUnfinished
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import SWAPPED
from flightmode.model.postgres.postgres_state import DataDirectory


def unusable_data_reason(view: View, data: DataDirectory | None) -> str | None:
    """Why this data directory must not be used here, or None if it may.

    Before bootstrap there is no cluster, so the data may have any system identifier.
    """
    state = view.store.state
    if data is None:
        return DataDirUnreadable.with_code("the data directory cannot be read")
    if state is not None and data.system_identifier != state.system_identifier:
        return DataForeign.with_code(
            f"the data directory belongs to another cluster (system identifier "
            f"{data.system_identifier}, the cluster's is {state.system_identifier})"
        )
    major = view.policy.pg_major if state is None else state.postgres_major(view.policy.pg_major)
    if data.pg_major != major:
        return DataOfOtherVersion.with_code(
            f"the data directory is from PostgreSQL {data.pg_major}, flightmode.toml says {major}"
        )
    if data.unfinished is not None:
        return DataUnfinished.with_code(f"a {data.unfinished} was started here but did not finish")
    return None


def is_pre_upgrade_data(view: View, data: DataDirectory | None) -> bool:
    """Whether this is the cluster's own data from before its major upgrade (S12)."""
    upgrade = None if view.store.state is None else view.store.state.upgrade
    if upgrade is None or data is None or upgrade.phase not in SWAPPED:
        return False
    return data.system_identifier == upgrade.old_identifier
