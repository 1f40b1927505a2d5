"""Replaces the lost certificate authority with the one that `regain` created.

First every machine trusts both CAs, and then each gets a certificate from the new one.  In a single
step, updated machines and the others would reject each other.

A node may be lost together with the directory.  Then the others only start to trust both CAs and
keep their certificates, so that node can still rejoin.  A new machine can replace it from then on,
and the second step runs once etcd has three members again.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from flightmode.errors import RequestWrong, typed
from flightmode.model import cache
from flightmode.model.entry_settings import DIRECTORY
from flightmode.operations.checks.health import lacks
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.pending_changes import (
    authority_before,
    left_out,
    nothing_is_unfinished,
)
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.rollout.port import Access
from flightmode.pki import RENEWAL
from flightmode.pki.files import CLIENTS
from flightmode.pki.validity import APPS
from flightmode.provision.apply import plan_all
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import ETC, Wanted
from flightmode.provision.node_users import OF_POSTGRES
from flightmode.provision.parts import wanted
from flightmode.provision.plan import Plan
from flightmode.provision.units import PROXY_HOME
from flightmode.remote.port import Remote


async def learn_to_trust(
    here: ClusterDir, access: Access, *, lost: Collection[str], wait_s: float, report: Report
) -> int:
    """Make every machine except the `lost` nodes trust both CAs.  Return the number of steps.

    May be repeated.  After RequestWrong, HostUnreachable or HostUnfit, nothing was changed.  Also
    raises like `Access.roll`.
    """

    async def trust(hosts: list[Wanted], remotes: Mapping[str, Remote]) -> list[Plan]:
        return await plan_all(here.config, list(map(trusting, hosts)), remotes, None)

    goes_on = (authority_before(here.path),)
    nothing_is_unfinished(here, goes_on)
    _only_these_lack(here, await access.status(here), lost)
    if lost:
        # Plan all hosts first.  With a node lost, each etcd restart costs the majority, so none is
        # risked for a run that can't finish.
        toml, names = here.path.absolute(), [n for n in here.machines if n not in lost]
        hosts = [wanted(here.config, name, bundle_of(here.config, toml, name)) for name in names]
        async with access.remotes(here, hosts) as remotes:
            await trust(hosts, remotes)
    but = f" but {' and '.join(lost)}" if lost else ""
    report(f"adding the new certificate authority to every machine{but}")
    return await access.roll(here, trust, lost=lost, goes_on=goes_on, wait_s=wait_s, report=report)


def trusting(host: Wanted) -> Wanted:
    """Return the host's desired state with the CA files,
    but without changes to its own certificates."""
    rooms: tuple[str, ...] = (
        f"{ETC}/tls/",
        f"{ETC}/etcd-tls/",
        f"{DIRECTORY}/tls/",
        f"{cache.DIRECTORY}/tls/",
    )
    rooms += (f"{OF_POSTGRES}/", f"{PROXY_HOME}/tls/")
    files = (
        file
        for file in host.files
        if not file.path.startswith(rooms)
        or file.path.endswith(("/ca.crt", f"/{APPS}", f"/{CLIENTS}"))
    )
    return replace(host, files=tuple(files))


def _only_these_lack(here: ClusterDir, status: dict[str, Any], lost: Collection[str]) -> None:
    """Raise RequestWrong if a node in `lost` is still alive, or the other nodes are not healthy."""
    config = typed(here.path)
    silent = [node["name"] for node in status["nodes"] if not node["heard"]]
    for name in lost:
        if name not in silent or name == status["writes"]:
            how = "is still the primary" if name in silent else "still responds"
            text = f"{name} {how}: only a lost node can be left out"
            raise RequestWrong(text, hint=f"flightmode status --config {config}")
    lacking = lacks(status, lost)
    if not lacking:
        return
    text = f"the cluster is not healthy: {'; '.join(lacking)}"
    if status["writes"] in silent or lacks(status, silent):
        raise RequestWrong(text, hint=f"flightmode status --config {config}")
    text += (
        f". Start {' and '.join(silent)} again. If a node is lost for good, you can leave it out; "
        "writes may then pause for a few seconds"
    )
    names = " --without ".join(silent)
    raise RequestWrong(text, hint=f"flightmode certs renew --without {names} --config {config}")


def tell_what_is_left(here: ClusterDir, report: Report) -> None:
    """Report the commands that remain to be run while the lost CA is still trusted."""
    if authority_before(here.path).exists():
        lost, config = left_out(here.path), f"--config {typed(here.path)}"
        steps = [*(f"flightmode node replace {name} {config}" for name in lost)]
        steps.append(f"{RENEWAL} {config}")
        text = "the machines still trust the lost authority. To remove it, run:"
        report(Caution("\n  ".join((text, *steps))))
