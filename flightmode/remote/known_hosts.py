"""Reads and writes the pinned host keys beside flightmode.toml.

A key is pinned by the address and port of flightmode.toml, whatever ~/.ssh/config makes of them.
"""

from pathlib import Path

from flightmode.model.hosts.api_and_ssh_address import SSH_PORT
from flightmode.process import durable_write


def list_known_hosts(known_hosts: Path) -> list[str]:
    """Return the addresses whose keys a first contact has pinned."""
    names = (_parse_address(line) for line in _read_lines(known_hosts))
    return [name for name in names if name and name[0] not in "#|@"]


def forget_host_key(known_hosts: Path, host: str) -> bool:
    """Let the next contact pin a new key: the machine is another one.  Whether one was known."""
    if not known_hosts.exists():
        return False
    lines = known_hosts.read_text().splitlines(keepends=True)
    left = [line for line in lines if _parse_address(line) != host]
    if left != lines:
        durable_write.write_file(known_hosts.resolve(), "".join(left), 0o644)
    return len(left) != len(lines)


def list_pinned_keys(known_hosts: Path, host: str, port: int) -> list[str]:
    """Return the keys that the host may show, each with its type."""
    where = find_pinned_name(known_hosts, host, port)
    return [key for name, _, key in (line.partition(" ") for line in _read_lines(known_hosts)) if name == where]


def find_pinned_name(known_hosts: Path, host: str, port: int) -> str:
    """Return the name under which the host is pinned.  A new port does not make it a new machine."""
    names = [line.partition(" ")[0] for line in _read_lines(known_hosts) if _parse_address(line) == host]
    exact = name_known_host(host, port)
    return names[-1] if names and exact not in names else exact


def pin_host_key(known_hosts: Path, host: str, port: int, key: str) -> None:
    """Add a key that the host has proven to own."""
    durable_write.append_text(known_hosts, f"{name_known_host(host, port)} {key}\n")


def name_known_host(host: str, port: int) -> str:
    """A host's name in a file of known hosts (sshd(8), SSH_KNOWN_HOSTS FILE FORMAT)."""
    return host if port == SSH_PORT else f"[{host}]:{port}"


def _read_lines(known_hosts: Path) -> list[str]:
    return known_hosts.read_text().splitlines() if known_hosts.exists() else []


def _parse_address(line: str) -> str:
    return line.partition(" ")[0].removeprefix("[").partition("]")[0]
