"""Parses [USER@]HOST[:PORT], and says which SSH login a machine has."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv6Address
from typing import Any, Final

from flightmode.model.hosts.api_and_ssh_address import SSH_PORT, SSH_USER

LOGIN_KEYS: Final = ("ssh_user", "ssh_port", "ssh_alias")
"""The keys of a machine's table that only say how the operator reaches it."""
LOGINS_FILE: Final = "ssh-logins.json"
"""Holds those keys on the hosts, beside a flightmode.toml without them."""
USER: Final = r"[A-Za-z0-9_][A-Za-z0-9_.@+\\-]{0,254}\$?"
ALIAS: Final = r"[A-Za-z0-9_][A-Za-z0-9_.+-]*"

_DESTINATION: Final = (
    rf"(?:(?P<user>{USER})@)?"
    rf"(?:(?:(?P<name>{ALIAS})|\[(?P<enclosed>[0-9A-Fa-f:.]+)\])(?::(?P<port>[0-9]{{1,5}}))?|(?P<bare>[0-9A-Fa-f:.]+))"
)


@dataclass(frozen=True, slots=True)
class MachineLogin:
    """As whom, and where, SSH logs in to one machine."""

    user: str
    port: int
    alias: str | None


def choose_login(machine: Mapping[str, Any], provision: Mapping[str, Any]) -> MachineLogin:
    """Return the login of a machine's table.  [provision] gives what that leaves out."""
    return MachineLogin(
        machine.get("ssh_user") or provision.get("ssh_user", SSH_USER),
        machine.get("ssh_port") or provision.get("ssh_port", SSH_PORT),
        machine.get("ssh_alias"),
    )


def parse_destination(text: str) -> dict[str, Any] | None:
    """Return the keys of a machine's table that [USER@]HOST[:PORT] gives.  None: it is something else.

    An IPv6 address needs brackets before a port, because its last group looks like one.
    """
    found = re.fullmatch(_DESTINATION, re.sub(r"\Assh://(.*?)/?\Z", r"\1", text.strip()))
    if found is None:
        return None
    host, port = found["name"] or found["enclosed"] or found["bare"], int(found["port"] or 0)
    if (":" in host and not _is_ipv6(host)) or (found["port"] and not 0 < port <= 65535):
        return None
    return {key: value for key, value in (("host", host), ("ssh_user", found["user"]), ("ssh_port", port)) if value}


def _is_ipv6(host: str) -> bool:
    try:
        IPv6Address(host)
    except ValueError:
        return False
    return True


def list_machine_tables(data: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and the table of each machine in parsed TOML, which may be invalid."""
    provision = data.get("provision")
    for tables in (data.get("nodes"), provision.get("apps") if isinstance(provision, dict) else None):
        if isinstance(tables, dict):
            yield from ((name, table) for name, table in tables.items() if isinstance(table, dict))


def split_logins_from_hosts(data: Mapping[str, Any]) -> None:
    """Turn each `host = "USER@HOST:PORT"` of parsed TOML into its three keys.

    Without a user the port could be PostgreSQL's.  Such a host stays for the validation to
    refuse, and so does one that contradicts its table.
    """
    for _, table in list_machine_tables(data):
        host = table.get("host")
        typed = parse_destination(host) if isinstance(host, str) and "@" in host else None
        if typed and all(table.get(key, value) == value for key, value in typed.items() if key != "host"):
            table.update(typed)
