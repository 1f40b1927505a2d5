"""The settings that `postgres.tune` gives PostgreSQL.  Pure.

`provision` knows a release that has this key by the path of this module.
"""

from collections.abc import Mapping
from typing import Final

from flightmode.model.postgres.extension_catalog import add_preload_libraries

BUFFERS: Final = "shared_buffers"
FITTED: Final = "fitted to the memory"
"""Stands for the value of `shared_buffers` until a node writes its own into flightmode.conf."""

_TUNED: Final = {
    BUFFERS: FITTED,
    # PostgreSQL's defaults are for a spinning disk.  16 is the default since version 18.
    "random_page_cost": "1.1",
    "effective_io_concurrency": "16",
    # Otherwise it stores ALTER ROLE with the password, and each of Django's savepoints by its name.
    "pg_stat_statements.track_utility": "off",
}


def add_tuned_settings(parameters: Mapping[str, str]) -> dict[str, str]:
    """Add the settings that the user has not set, and preload pg_stat_statements after the user's libraries."""
    own = {name.lower() for name in parameters}
    tuned = {name: value for name, value in _TUNED.items() if name not in own}
    return add_preload_libraries({**tuned, **parameters}, ["pg_stat_statements"])
