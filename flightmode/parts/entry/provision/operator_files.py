"""Collects each subject's files from the operator's directory: for an entry, for a node, and for `flightmode check`."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.errors import FlightmodeError
from flightmode.model.cluster.member import NodeKind
from flightmode.parts.entry.certificates.provision import (
    collect_trusted_certs,
    list_certificate_warnings,
    pin_certificate,
    read_extra_roots,
    read_own_certificate,
)
from flightmode.parts.entry.dns.provision import list_provider_warnings, read_dns_credentials
from flightmode.parts.entry.floating.provision import read_hook_files
from flightmode.parts.entry.haproxy.provision.files import collect_peer_certificate, read_maintenance_page
from flightmode.pki.revoked_serials import REVOKED, read_serials
from flightmode.provision.desired.desired_state import HostBundle


def add_entry_files(config: Config, home: Path, machine: str, bundle: HostBundle) -> HostBundle:
    """Add the files of the machine's entry, and a node's secrets for the entries."""
    secrets = collect_node_secrets(config, home, config.nodes[machine].kind) if machine in config.nodes else {}
    entry = collect_entry_files(config, home, machine)
    revoked = sorted(read_serials(home / "secrets" / REVOKED))
    return replace(bundle, files={**bundle.files, **secrets}, entry=entry, revoked=tuple(revoked))


def collect_entry_files(config: Config, home: Path, machine: str) -> dict[str, bytes]:
    """Return what that machine's entry gets, by the path in its directory.

    Raises BundleMissing, EntryFileWrong, FileUnsafe.
    """
    if machine not in entry_machines(config):
        return {}
    files = {**read_maintenance_page(config, home), **read_own_certificate(config, home)}
    files |= read_hook_files(config, home, of_entry=True)
    return files | collect_peer_certificate(home, machine)


def collect_node_secrets(config: Config, home: Path, kind: NodeKind) -> dict[str, bytes]:
    """Return the entry's files that such a node gets.  Raises EntryFileWrong, FileUnsafe."""
    if kind is NodeKind.WITNESS:
        return collect_trusted_certs(config, home)
    hook = read_hook_files(config, home, of_entry=False)
    return {**read_dns_credentials(config, home), **collect_trusted_certs(config, home), **hook}


def find_file_problems(config: Config, home: Path) -> Iterator[FlightmodeError]:
    """Yield each error with which `provision` would refuse the user's files.  Changes nothing."""
    reported = set[str]()
    for read in (
        read_maintenance_page,
        read_own_certificate,
        read_dns_credentials,
        read_extra_roots,
        pin_certificate,
        _read_hook_files,
    ):
        try:
            read(config, home)
        except FlightmodeError as wrong:
            if wrong.message not in reported:
                reported.add(wrong.message)
                yield wrong


def list_warnings(config: Config, home: Path) -> Iterator[tuple[str, str]]:
    """Yield each warning and its hint, for files without problems."""
    yield from list_provider_warnings(config)
    yield from list_certificate_warnings(config, home)


def _read_hook_files(config: Config, home: Path) -> dict[str, bytes]:
    return read_hook_files(config, home, of_entry=True) | read_hook_files(config, home, of_entry=False)
