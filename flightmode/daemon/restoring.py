"""What restores backups on a node, with the real hands of this machine."""

import json
from collections.abc import Mapping
from functools import partial

from flightmode.agent.clock import SystemClock
from flightmode.archive.pgbackrest import PgBackRest
from flightmode.config import etcd_endpoints
from flightmode.config.derive import login_at
from flightmode.daemon.pooling import SETTINGS
from flightmode.daemon.servers import archive_config, postgres_config
from flightmode.errors import RequestWrong
from flightmode.operations import staging as copies
from flightmode.operations.ask import context_of
from flightmode.operations.marking import have_marked
from flightmode.operations.place import Place
from flightmode.operations.progress import Report
from flightmode.operations.restore import Restoring
from flightmode.operations.staging import Copying
from flightmode.postgres.archiving import Archiving
from flightmode.postgres.scratch import Scratch
from flightmode.postgres.staging import Ready, Staging
from flightmode.provision.units import PROGRAM
from flightmode.proxy.of_copy import USERS, settings_beside, users_text
from flightmode.steward.staging import Book
from flightmode.store.etcd import EtcdStore


def restoring_on(here: Place, name: str, report: Report) -> Restoring:
    """With the real hands of this node, which belong to this process until it ends.

    Raises RequestOpen: another one is restoring there.
    """
    scratch = Scratch(postgres_config(here.config, name), here.locations(name).restored_dir)
    restoring = _into(scratch, here, name, report)
    scratch.claim()
    return restoring


def _into(scratch: Scratch, here: Place, name: str, report: Report) -> Restoring:
    archive = PgBackRest(archive_config(here.config, name))
    server = Archiving(postgres_config(here.config, name))
    return Restoring(archive, server, scratch, report, mark=partial(_mark, here, name))


async def _mark(here: Place, name: str, within_s: float) -> None:
    tls = context_of(here, here.tls(None, name))
    store = EtcdStore(etcd_endpoints(here.config), tls, clock=SystemClock().now_s)
    try:
        await have_marked(store, here.config.cluster.name, within_s)
    finally:
        await store.close()


def this_machine(here: Place, node: str | None) -> str:
    """A database node whose files are here.  Raises RequestWrong, with the way to one."""
    databases = [n for n, each in here.config.nodes.items() if each.kind == "database"]
    name = here.known(node) if node is not None else here.here()
    if name in databases and here.locations(name).data_dir.parent.exists():
        return name
    login = login_at(here.config, here.config.nodes[databases[0]].host)
    text = f"a restore needs PostgreSQL and a disk: run this on {' or '.join(databases)}"
    raise RequestWrong(text, hint=f"ssh {login} {PROGRAM} restore --help")


def copies_on(here: Place, report: Report) -> copies.Here:
    """The real ones of a node whose files are here."""

    def of(name: str) -> Copying:
        server, room = postgres_config(here.config, name), here.locations(name).staging_dir
        copy = Staging(server, room)
        restoring = partial(_into, copy.scratch, here, name, report)
        book = Book(room, (server.uid, server.gid))

        def proxy(ready: Ready, port: int, at: int) -> Mapping[str, str]:
            settings = settings_beside(here.config, server.host, port, at, room)
            return {USERS: users_text(ready.secrets), SETTINGS: json.dumps(settings)}

        ports = (server.port + 1, here.config.proxy.port + 1)
        return Copying(server.host, *ports, proxy, restoring, copy, book, report)

    return of
