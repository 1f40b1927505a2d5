"""Removes the web entry from machines that flightmode.toml no longer names as entries."""

import shlex
import shutil
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.config.site import site_of
from flightmode.errors import EntryUnfinished, NoEntry, RecordUnreadable, typed
from flightmode.model.entry import Site, choose_host
from flightmode.model.entry_settings import DIRECTORY, SETTINGS, EntrySettings
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.parts.entry.operations.nodes import overview, wait_for
from flightmode.parts.entry.provision.bundle import tls_of
from flightmode.parts.entry.provision.units import HAPROXY
from flightmode.parts.entry.rules.departure import until_gone
from flightmode.parts.entry.rules.overview import remembered_s
from flightmode.provision.apply import carry_out
from flightmode.provision.desired import Wanted
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.uninstall import entry_removal
from flightmode.remote.port import Remote
from flightmode.store import codec

_STOPPED: Final = "stopped"
_LOOK: Final = (
    f"case $(systemctl is-active {HAPROXY}) in inactive | failed) echo {_STOPPED} ;; "
    f"*) cat {DIRECTORY}/{SETTINGS} ;; esac"
)


@dataclass(frozen=True, slots=True)
class Removed:
    """The outcome of `remove_entries`."""

    steps: int = 0
    kept: tuple[str, ...] = ()
    """The machines that keep their entry for now."""

    def check(self, here: ClusterDir) -> None:
        """Raise EntryUnfinished if an entry is left.  After success, users delete its machine."""
        if self.kept:
            raise EntryUnfinished(
                f"customers may still connect to the web entry on {' and '.join(self.kept)}, so it "
                "was not removed: see above. Everything else is done",
                hint=f"flightmode provision --config {typed(here.path)}",
            )


async def remove_entries(
    here: ClusterDir, hosts: Sequence[Wanted], *, wait_s: float, report: Report
) -> Removed:
    """Remove the entries of these hosts.  May be repeated.

    Call it when the nodes have the new file, because they take the addresses out of DNS.  An entry
    to which customers may still come stays, with a warning.  Raises like `carry_out`.
    """
    steps, kept, site = 0, list[str](), site_of(here.config)
    for host in hosts:
        async with remotes_of(here, [host]) as remotes:
            link = remotes[host.name]
            left = [] if site is None else await _in_use(here, site, host, link, wait_s, report)
            if left:
                report(Caution(_stays(here, host, left)))
                kept.append(host.name)
                continue
            plan = entry_removal(host)
            await carry_out([plan], remotes, NOTHING_NEW, report)
        steps += len(plan.steps)
        shutil.rmtree(tls_of(here.path.absolute().parent, host.name).parent, ignore_errors=True)
    if hosts and site is None:
        report(Caution("The web entry is removed. Its DNS records stay as they are."))
    return Removed(steps, tuple(kept))


async def _in_use(
    here: ClusterDir, site: Site, host: Wanted, link: Remote, wait_s: float, report: Report
) -> list[str]:
    """Wait until customers no longer come to this entry.  Return why they still may."""
    said = (await link.run(_LOOK)).out
    if said.strip() == _STOPPED:
        return []
    try:
        before = codec.load(EntrySettings, said).site
    except RecordUnreadable:
        return [f"its former addresses are unknown: {DIRECTORY}/{SETTINGS} can't be read"]
    addresses = [address for address, name in before.addresses.items() if name == host.name]
    async with by_operator(here, here.tls(None, None)) as cluster:
        try:
            seen = await overview(cluster)
        except NoEntry as failure:
            return [failure.message]
        waited = await wait_for(
            cluster,
            seen,
            lambda now: until_gone(now, host.name, addresses),
            wait_s + remembered_s(seen),
            report,
        )
    if waited.left or site.ttl_s is not None or site.floating is not None:
        return [each.text for each in waited.left]
    return await still_named(link, site.domains, addresses, site.addresses)


async def is_stopped(link: Remote) -> bool:
    """Whether the machine's HAProxy is stopped, so that no customer can lose anything there."""
    return (await link.run(_LOOK)).out.strip() == _STOPPED


async def still_named(
    link: Remote, domains: Sequence[str], going: Collection[str], staying: Collection[str]
) -> list[str]:
    """Ask the machine's resolver which domains may lead to it.  The user keeps these records."""
    found = []
    for domain in domains:
        answer = await link.run(shlex.join(["getent", "ahosts", choose_host(domain)]))
        resolved = {*answer.out.split()}
        named = resolved & {*going} - {*staying}
        if answer.status != 0:
            found.append(f"{domain} could not be looked up")
        elif resolved.isdisjoint((*going, *staying)):
            found.append(f"{domain} has no entry's address: a CDN in front may still use this one")
        found += [f"{domain} still has {each}: remove that DNS record" for each in sorted(named)]
    return found


def _stays(here: ClusterDir, host: Wanted, reasons: Sequence[str]) -> str:
    listed = "".join(f"\n  {each}" for each in reasons)
    return (
        f"{host.name} keeps its web entry, because customers may still connect to it:{listed}\n"
        f"Later, run again: flightmode provision --config {typed(here.path)}\n"
        f"{how_to_force(here, host)}"
    )


def how_to_force(here: ClusterDir, host: Wanted) -> str:
    """Say how the user can have an entry removed although customers may come."""
    return f"To remove it anyway, first run: ssh {here.login(host.host)} systemctl stop {HAPROXY}"
