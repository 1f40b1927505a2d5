"""A provisioned cluster for the stories that don't test the installation.  It starts from a snapshot."""

import hashlib
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date
from functools import partial
from pathlib import Path

from hosts.image import made_once
from hosts.installation import CHECKOUT, installation
from hosts.prebuilt import copy_library
from hosts.snapshot import RUN_NUMBER, load_disks, save_disks
from tests.hosts.machines import MACHINES, Founder, founder

_PRIMARY = "ams"
"""As after a first `provision`."""


@contextmanager
def running_cluster(more: tuple[str, ...] = ()) -> Iterator[Founder]:
    """Yield the operator of a healthy cluster that has the default settings and the database `ledger`.

    The story that makes the snapshot boots from it too, so no story depends on their order.
    """
    with founder(more=more, number=RUN_NUMBER) as me:
        snapshot = made_once(installation().home, _name_snapshot(me), partial(_make_snapshot, me))
        shutil.copytree(snapshot / "cluster", me.home, symlinks=True)
        load_disks(me.hosts, snapshot / "disks")
        me.until_whole()
        if me.primary != _PRIMARY:
            me.does("switchover", "--to", _PRIMARY)
            me.until_whole()
        me.until(lambda status: status["green"], "the cluster to be green", 90.0)
        yield me


def _name_snapshot(me: Founder) -> str:
    """Name all that it depends on, beside the release.  With the date, no story meets a cluster that has aged."""
    makers = (*sorted(CHECKOUT.glob("hosts/*.py")), Path(__file__).with_name("machines.py"), Path(__file__))
    facts = (date.today(), me.home, [each.read_text() for each in makers])
    return f"cluster-{hashlib.sha256(repr(facts).encode()).hexdigest()[:12]}"


def _make_snapshot(me: Founder, draft: Path) -> None:
    copy_library(me.hosts)
    me.begins()
    me.does("provision")
    me.make_database()
    save_disks(me.hosts, MACHINES, draft / "disks")
    shutil.move(me.home, draft / "cluster")
