"""Renews the passwords of Flightmode's own roles on a running cluster.

A role has one password, and open connections stay.  So all nodes get the new files first, and then
the roles change within a second.  A connection attempt in between is retried, and a node that
becomes the primary then already has the new passwords.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from flightmode.errors import RequestWrong, StepFailed, typed
from flightmode.model.member import NodeKind
from flightmode.operations.checks.health import lacks
from flightmode.operations.clients.requests import Asking
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import nothing_is_unfinished
from flightmode.operations.local.progress import Report
from flightmode.operations.rollout.port import Access
from flightmode.pki.files import write_private
from flightmode.pki.password_changes import note_change
from flightmode.pki.passwords import new_secret
from flightmode.postgres.system.password_files import OWN
from flightmode.provision.apply import drafted
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import ETC, File, Wanted
from flightmode.provision.outdated_copy import LAST_CHANGE, PATH, refuse_outdated_files
from flightmode.provision.parts import wanted
from flightmode.remote.port import Remote


async def renew_passwords(
    here: ClusterDir, access: Access, *, wait_s: float, report: Report
) -> tuple[str, ...]:
    """Renew the passwords, and return the roles.  May be repeated after a failure, with newer ones.

    Raises RequestWrong if the cluster is not healthy, and HostUnreachable or related errors before
    any change.  Later it raises StepFailed, RequestRefused, RequestUnfinished.
    """
    nothing_is_unfinished(here)
    await access.nobody_has_moved(here)
    primary = await _primary(here, access)
    fresh = {name: f"{new_secret()}\n" for name in OWN.values()}
    config, toml = here.config, here.path.absolute()
    hosts = [wanted(config, name, bundle_of(config, toml, name)) for name in _databases(here)]
    async with access.remotes(here, hosts) as remotes:
        for host in hosts:
            refuse_outdated_files(host, (await remotes[host.name].run(LAST_CHANGE)).out.strip())
        changes = await asyncio.to_thread(note_change, toml.parent / "secrets", "renewal")
        moves = await asyncio.gather(
            *(drafted(_secrets(host, fresh, changes), remotes[host.name]) for host in hosts)
        )
        # Save them here first, so that after an interruption the next command installs them.
        await asyncio.to_thread(_keep, here, fresh)
        report("installing the new passwords on all database nodes")
        renaming = zip(hosts, moves, strict=True)
        await asyncio.gather(*(_rename(h.name, remotes[h.name], move) for h, move in renaming))
    for name in _primary_last(here, primary):
        report(f"applying the new passwords on {name}")
        await access.ask(here, Asking("/reload", {"node": name}, wait_s))
    return tuple(OWN)


async def _primary(here: ClusterDir, access: Access) -> str:
    """Return the primary.  Raises RequestWrong if the cluster is not healthy."""
    status = await access.status(here)
    lacking = lacks(status)
    if lacking:
        text = f"the cluster is not healthy: {'; '.join(lacking)}"
        raise RequestWrong(text, hint=f"flightmode status --config {typed(here.path)}")
    return str(status["writes"])


def _secrets(host: Wanted, fresh: Mapping[str, str], changes: bytes) -> list[File]:
    """Return the host's password files with the new passwords, and the list of changes."""
    places = {f"{ETC}/secrets/{name}": text.encode() for name, text in fresh.items()}
    files = [replace(file, content=places[file.path]) for file in host.files if file.path in places]
    return [*files, File(PATH, changes, files[0].owned)]


def _keep(here: ClusterDir, fresh: Mapping[str, str]) -> None:
    home = here.path.absolute().parent
    rooms = (home, *(home / "nodes" / name for name in _databases(here)))
    for room in rooms:
        for name, text in fresh.items():
            write_private(room / "secrets" / name, text)


async def _rename(name: str, remote: Remote, move: str) -> None:
    ran = await remote.run(move)
    if ran.status != 0:
        raise StepFailed(f"{name} could not install its new passwords: {ran.err.strip()}")


def _primary_last(here: ClusterDir, primary: str) -> list[str]:
    """Order the database nodes with the primary last, because its reload changes the roles."""
    return sorted(_databases(here), key=lambda name: name == primary)


def _databases(here: ClusterDir) -> list[str]:
    """The nodes that have these passwords.  A witness has none of them."""
    return [name for name, each in here.config.nodes.items() if each.kind is NodeKind.DATABASE]
