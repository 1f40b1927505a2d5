"""Close etcd to applications, once their proxies get the leader from the nodes.

The last step of an upgrade from a version whose proxies asked etcd itself, with a certificate that
could also write there.  Until then such a certificate is let in, so that no proxy is ever blind.
"""

import shlex
from collections.abc import Awaitable, Callable

from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.rollout.apply_config import files_only
from flightmode.pki import applications
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import OWN_USER, PROXY, wanted
from flightmode.provision.service_check import PYTHON, read

_LOOK_WITHIN_S = 60.0
_BOTH = "an old proxy still has clients"
_LOOK = f"""
group=$(systemctl show --property=ControlGroup --value {PROXY})
[ "$(wc -l < "/sys/fs/cgroup$group/cgroup.procs")" -le 1 ] || echo {shlex.quote(_BOTH)}
runuser -u {OWN_USER} -- {PYTHON} -m flightmode.daemon.proxy_api_check
"""


Look = Callable[[str], Awaitable[tuple[str, ...]]]
"""What keeps the proxy of that application from following the nodes, in words; nothing: it does."""


async def close_etcd(here: ClusterDir, *, wait_s: float, report: Report) -> int:
    """How many steps it took; none where all is closed.  May be repeated after any failure.

    An application that a node does not answer keeps its way into etcd, and is named.
    Raises what `Rolling.all` does.
    """

    async def look(name: str) -> tuple[str, ...]:
        host = wanted(here.config, name, bundle_of(here.config, here.path.absolute(), name))
        async with remotes_of(here, [host]) as remotes:
            answer = await remotes[name].run(_LOOK, within_s=_LOOK_WITHIN_S)
        return read(answer.out)

    if not await certified_anew(here, look, report):
        return 0
    return await files_only(here, wait_s=wait_s, report=report).all(primary_last=False)


async def certified_anew(here: ClusterDir, look: Look, report: Report) -> tuple[str, ...]:
    """Applications that have a certificate now with which nothing can be written in etcd, and had
    another before.  It is in the operator's directory, and on no machine yet."""
    home = here.path.absolute().parent
    if not (home / "ca" / "ca.key").exists():
        return ()
    anew = []
    for name in here.config.provision.apps:
        if not applications.reaches_etcd(home, name):
            continue
        lacking = await look(name)
        for words in lacking:
            report(Caution(f"{name} can still write to etcd: {words}. {_REMEDY}"))
        if not lacking:
            applications.admit_less(home, name)
            anew.append(name)
    if anew:
        report(f"etcd is closed to {', '.join(anew)}: proxies now get the leader from the nodes")
    return tuple(anew)


_REMEDY = (
    "Make sure that its machine can reach the API of every node (api_port), then run this again"
)
