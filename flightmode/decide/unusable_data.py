"""Reasons why a node must not start PostgreSQL on its data directory."""

from flightmode.model.server import DataDirectory
from flightmode.model.view import View


def wrong_data(view: View, data: DataDirectory | None) -> str | None:
    """Why this data directory must not be used here, or None if it may.

    Before bootstrap there is no cluster, so the data may have any system identifier.
    """
    state = view.store.state
    if data is None:
        return "FM605: the data directory cannot be read"
    if state is not None and data.system_identifier != state.system_identifier:
        return (
            f"FM606: the data directory belongs to another cluster (system identifier "
            f"{data.system_identifier}, the cluster's is {state.system_identifier})"
        )
    if data.pg_major != view.policy.pg_major:
        return (
            f"FM607: the data directory is from PostgreSQL {data.pg_major}, "
            f"flightmode.toml says {view.policy.pg_major}"
        )
    if data.unfinished is not None:
        return f"FM608: a {data.unfinished} was started here but did not finish"
    return None
