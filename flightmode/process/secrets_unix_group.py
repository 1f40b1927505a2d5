"""Finds the group that opens a node's secrets, and keeps it from helping PostgreSQL's programs."""

import grp
import os
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from flightmode.model.node_users import CLOSED, NODE_GROUP
from flightmode.process.landlock import has_landlock, prepare_confinement


def find_node_group() -> int | None:
    """Return its number, or None on a machine that is no provisioned database node."""
    try:
        return grp.getgrnam(NODE_GROUP).gr_gid
    except KeyError:
        return None


def hide_secrets(
    gid: int | None = None, opened: Collection[Path] = ()
) -> AbstractContextManager[Callable[[], None] | None]:
    """Give the `preexec_fn` for a child that would have the group, or else None.

    `gid` is the child's only group, if root starts it.  The child may still read `opened`.
    """
    groups = (os.getegid(), *os.getgroups()) if gid is None else (gid,)
    if find_node_group() in groups and has_landlock():
        return prepare_confinement(CLOSED, opened)
    return nullcontext()
