"""Where a node's services listen if its machine is behind 1:1 NAT."""

from pathlib import Path
from typing import Final

MARK: Final = Path("/etc/flightmode/behind-nat")
"""`provision` writes the node's address here if the machine has it on no interface."""


def wildcard_address(host: str) -> str:
    """Return the wildcard address of this address's family."""
    return "::" if ":" in host else "0.0.0.0"


def listen_address(host: str, mark: Path = MARK) -> str:
    """Return the address to listen on, so that others reach this machine at `host`.

    Behind NAT their packets arrive for a private address, which may change.
    """
    try:
        return wildcard_address(host) if mark.read_text().strip() == host else host
    except FileNotFoundError, PermissionError:
        return host
