"""Runs a compiler or a downloader on a host, as a user that exists only meanwhile.  Pure."""

from shlex import join
from typing import Final

_PROPERTIES: Final = (
    # This also makes the file system read-only, and forbids setuid files and new privileges.
    "DynamicUser=yes",
    "CapabilityBoundingSet=",
    "InaccessiblePaths=-/etc/flightmode -/run/postgresql",
    "ProtectHome=yes",
    "ProtectProc=invisible",
    "PrivateDevices=yes",
    "RestrictNamespaces=yes",
    # A provider keeps a server's secrets at these addresses.
    "IPAddressDeny=169.254.0.0/16 fe80::/10 fd00:ec2::254",
    # Nothing that the command has started outlives it.
    "KillSignal=SIGKILL",
    "Environment=HOME=/tmp",
    # A host names its HTTP proxy there.
    "EnvironmentFile=-/etc/environment",
    "StandardError=inherit",
)
_NAME_SERVERS: Final = """$(awk '$1 == "nameserver" { sub(/%.*/, "", $2); printf "%s ", $2 }' /etc/resolv.conf)"""
"""Some providers' name servers are link-local too."""


def render_systemd_run(log: str, *properties: str) -> str:
    """Return the start of a shell command.  The program and its arguments follow.

    The user can write only where a property `BindPaths=` leads.  Its output is appended to `log`,
    which it can't open itself.  Source: systemd.exec(5).
    """
    given = (*_PROPERTIES, f"StandardOutput=append:{log}", *properties)
    options = join(f"--property={each}" for each in given)
    return f'systemd-run --quiet --collect {options} "--property=IPAddressAllow={_NAME_SERVERS}"'
