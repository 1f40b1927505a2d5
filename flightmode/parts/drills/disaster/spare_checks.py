"""Whether a machine is really a spare: a read-only script, and the rule for its answer.  Pure.

An address proves nothing, because a production machine may have several.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_address

from flightmode.config import Config, locations_of
from flightmode.model.app import app_paths, cache
from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.model.web import entry_controller_settings
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import ETC, STATE, UNITS

MARK = f"{ETC}/drill"
"""Holds the name of the copy that has this machine.  Only that copy is ever deleted there."""
BOOT_ID = "/proc/sys/kernel/random/boot_id"
"""Unlike the machine id, it differs between machines that were made from one image."""

_SERVERS = "postgres|postmaster|etcd|haproxy|pgbouncer|patroni|redis-server|mysqld|mariadbd|minio"
_OF_PARTS = (CURRENT, app_paths.ROOT, app_paths.HOME, cache.STATE_DIR, entry_controller_settings.DIRECTORY)


@dataclass(frozen=True, slots=True)
class SpareFacts:
    """What a machine says about itself."""

    boot_id: str = ""
    addresses: frozenset[str] = frozenset()
    host_keys: frozenset[str] = frozenset()
    """The base64 of its public SSH keys."""
    resolved: tuple[tuple[str, str], ...] = ()
    """Production's host names, each with an address that it has there."""
    traces: tuple[str, ...] = ()
    """The paths of Flightmode and of databases that exist."""
    servers: tuple[str, ...] = ()
    """The running programs that serve data or customers."""
    mark: str = ""


def production_addresses(production: Config) -> dict[str, str]:
    """Return each address or host name that production uses, with what it is."""
    backup, entry = production.backup, production.entry
    found = {
        backup.host: "the backup storage",
        backup.endpoint.partition(":")[0]: "the backup storage",
        entry.floating.address: "production's floating address",
    }
    if backup.second is not None:
        found |= dict.fromkeys((backup.second.host, backup.second.endpoint.partition(":")[0]), "the second storage")
    for name, addresses in entry.addresses.items():
        found |= dict.fromkeys(addresses, f"production's machine {name}")
    for machines in (production.provision.apps, production.nodes):
        found |= {each.host: f"production's machine {name}" for name, each in machines.items()}
    return {canonical_host(place): what for place, what in found.items() if place}


def find_address_conflicts(production: Config, copy: Config) -> list[str]:
    """List the spares that have one of production's addresses.  Nobody needs to be asked."""
    places = production_addresses(production)
    hosts = (each.host for each in copy.nodes.values())
    return [f"{host} is {places[canonical_host(host)]}" for host in hosts if canonical_host(host) in places]


def build_facts_script(copy: Config, node: str, names: Iterable[str] = ()) -> str:
    """Return a shell script that prints the facts of `SpareFacts`.  It resolves `names`."""
    return render_program(
        __file__,
        "spare_facts.sh",
        boot_id=BOOT_ID,
        names=list(names),
        etc=ETC,
        state=STATE,
        paths_of_parts=_OF_PARTS,
        units_dir=UNITS,
        data=locations_of(copy, node).data_dir,
        servers=_SERVERS,
        mark=MARK,
    )


def parse_spare_facts(answer: str) -> SpareFacts | None:
    """Parse the script's output.  None: it is incomplete."""
    lines = answer.splitlines()
    if lines[-1:] != ["end"]:
        return None

    def all_of(kind: str) -> list[str]:
        return [each.partition(" ")[2] for each in lines if each.startswith(f"{kind} ")]

    return SpareFacts(
        boot_id="".join(all_of("boot")),
        addresses=frozenset(map(canonical_host, all_of("address"))),
        host_keys=frozenset(all_of("key")),
        resolved=tuple((each.split()[0], canonical_host(each.split()[-1])) for each in all_of("resolved")),
        traces=tuple(dict.fromkeys(all_of("trace"))),
        servers=tuple(all_of("server")),
        mark="".join(all_of("mark")),
    )


def list_obstacles(
    production: Config, known_hosts: str, spares: Mapping[str, SpareFacts], own_boot_id: str
) -> list[str]:
    """List why these machines, by address, may not be used.

    `known_hosts` is the text of production's file.  It names its machines even while they are down.
    """
    places, found = production_addresses(production), []
    pinned = {key: places[host] for host, key in _parse_known_hosts(known_hosts) if host in places}
    seen = {own_boot_id: "the machine on which you type this"}
    for host, spare in spares.items():
        reasons = [*_find_production_identity(spare, places, pinned), *_find_signs_of_use(spare)]
        if not spare.boot_id:
            reasons.append("does not say which machine it is")
        elif spare.boot_id in seen:
            reasons.append(f"is {seen[spare.boot_id]}")
        seen.setdefault(spare.boot_id, f"the same machine as {host}")
        found += [f"{host} {each}" for each in dict.fromkeys(reasons)]
    return found


def _find_production_identity(spare: SpareFacts, places: Mapping[str, str], pinned: Mapping[str, str]) -> Iterator[str]:
    resolved = {address: places[name] for name, address in spare.resolved if name in places}
    theirs = {**resolved, **places}
    for address in sorted(spare.addresses & theirs.keys()):
        if not ip_address(address).is_loopback:
            yield f"has the address {address} of {theirs[address]}"
    for key in sorted(spare.host_keys & pinned.keys()):
        yield f"has the SSH host key of {pinned[key]}"


def _find_signs_of_use(spare: SpareFacts) -> Iterator[str]:
    if spare.mark:
        yield f"still has the copy {spare.mark} of another drill"
        return
    if spare.traces:
        yield f"has files of Flightmode or of a database: {', '.join(spare.traces[:3])}"
    if spare.servers:
        yield f"runs {', '.join(spare.servers)}"


def _parse_known_hosts(known_hosts: str) -> Iterator[tuple[str, str]]:
    """Yield the host and the key of each line.  A host is written as HOST or [HOST]:PORT."""
    for words in map(str.split, known_hosts.splitlines()):
        if len(words) >= 3:
            yield canonical_host(words[0].removeprefix("[").partition("]")[0]), words[2]
