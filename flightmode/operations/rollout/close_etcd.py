"""Closes etcd to application machines, once their proxies get the leader from the nodes.

This is the last step of an upgrade from a version whose proxies read etcd directly, with a
certificate that could also write there.  etcd accepts that certificate until then, so that no proxy
loses track of the leader.
"""

from collections.abc import Awaitable, Callable

from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.rollout.apply_config import files_only
from flightmode.parts.app.operations.release_check import SETTLES_S, settled_on
from flightmode.pki import applications
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import OWN_USER, Wanted
from flightmode.provision.parts import wanted
from flightmode.provision.processes import problems
from flightmode.provision.service_check import PYTHON
from flightmode.remote.port import Remote

_LOOK_WITHIN_S = 60.0
_ASK_NODES = f"runuser -u {OWN_USER} -- {PYTHON} -m flightmode.daemon.proxy_api_check"
_TAIL = 300


Look = Callable[[str], Awaitable[tuple[str, ...]]]
"""Returns what keeps that application's proxy from following the nodes.  Empty if nothing does."""


async def close_etcd(here: ClusterDir, *, wait_s: float, report: Report) -> int:
    """Close etcd to the applications, and return the number of steps.  May be repeated.

    An application that can't reach every node keeps its access, and is reported.
    Raises like `Rolling.all`.
    """

    async def look(name: str) -> tuple[str, ...]:
        host = wanted(here.config, name, bundle_of(here.config, here.path.absolute(), name))
        async with remotes_of(here, [host]) as remotes:
            return await obstacles(remotes[name], host)

    if not await certified_anew(here, look, report):
        return 0
    return await files_only(here, wait_s=wait_s, report=report).all(primary_last=False)


def still_open(here: ClusterDir) -> list[str]:
    """The applications that can write to etcd, if this directory can issue other certificates."""
    home = here.path.absolute().parent
    if not (home / "ca" / "ca.key").exists():
        return []
    return [name for name in here.config.provision.apps if applications.reaches_etcd(home, name)]


async def certified_anew(here: ClusterDir, look: Look, report: Report) -> tuple[str, ...]:
    """Issue certificates without etcd access to the applications that are ready,
    and return their names.

    The certificates are only in the operator's directory so far.
    """
    home = here.path.absolute().parent
    anew = []
    for name in still_open(here):
        lacking = await look(name)
        for words in lacking:
            report(Caution(f"{name} can still write to etcd: {words}"))
        if not lacking:
            applications.admit_less(home, name)
            anew.append(name)
    if anew:
        report(f"etcd is closed to {', '.join(anew)}: proxies now get the leader from the nodes")
    return tuple(anew)


async def obstacles(remote: Remote, host: Wanted, within_s: float = SETTLES_S) -> tuple[str, ...]:
    """Why this machine may still need etcd, each with its remedy.  A failed look is one too.

    The caller has installed this release there, so the machine has the module that is run.
    """
    running = await settled_on(remote, host, within_s=within_s)
    found = [f"{text}. Run this again" for text in problems(host, running, running.installed)]
    if running.replaced:
        found.append("an old proxy still has clients. Run this again when they have disconnected")
    answer = await remote.run(_ASK_NODES, within_s=_LOOK_WITHIN_S)
    *silent, last = answer.out.splitlines() or [""]
    if last != "end":
        said = answer.err.strip()[-_TAIL:]
        return (*found, f"it is unknown whether it reaches the nodes: the check failed: {said}")
    return (*found, *(f"{text}. {_OPEN_THE_PORT}" for text in silent))


_OPEN_THE_PORT = (
    "Make sure that its machine can reach the API of every node (api_port), then run this again"
)
