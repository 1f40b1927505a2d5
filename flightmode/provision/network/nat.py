"""Adapts a node that is behind 1:1 NAT: its address is on none of its interfaces.  Pure.

Its services listen on all addresses.  `lo` gets the public address, so that the node reaches itself
there, which many providers' NAT does not allow.  The entry and the proxy need no change.
"""

from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from flightmode.machine.nat_listen_address import MARK, wildcard_address
from flightmode.model.app import cache
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.provision.desired.desired_state import (
    AGENT,
    ETCD,
    FENCE,
    PUBLIC,
    UNITS,
    DesiredFile,
    DesiredHost,
    HostRole,
    unit_files,
)
from flightmode.shell_template import sh

UNIT: Final = "flightmode-address.service"
PATHS: Final = (str(MARK), f"{UNITS}/{UNIT}")
REMOVAL: Final = f"""set -e
[ -e {UNITS}/{UNIT} ] || exit 0
systemctl disable --quiet --now {UNIT}
[ ! -e {MARK} ] || ip address flush dev lo to "$(cat {MARK})"
rm {UNITS}/{UNIT}
"""
"""A shell command that takes the public address from `lo` again.  It may be repeated."""


def render_nat_probe(wanted: DesiredHost) -> str:
    """A shell script that prints `nat` on a node behind NAT.  A look that fails prints nothing."""
    if wanted.role is HostRole.APP:
        return ""
    return sh(t"""if grep -qsxF {wanted.host} {MARK} || ip -o route get {wanted.host} 2>/dev/null | grep -qv '^local'
then echo nat; fi""")


def list_nat_port_conflicts(wanted: DesiredHost, proxy_port: int) -> tuple[str, ...]:
    """Refuse a node behind NAT whose proxy has a service's port.  It continues after its name."""
    if not wanted.has_proxy or proxy_port not in wanted.ports:
        return ()
    why = f"is behind NAT, so it needs port {proxy_port} on all its addresses"
    return (f"{why}: choose another proxy.port",)


def adapt_to_nat(wanted: DesiredHost) -> DesiredHost:
    """Return the desired state of this node for a machine behind NAT."""
    mark = DesiredFile(str(MARK), f"{wanted.host}\n".encode(), PUBLIC)
    files = (_listen_on_all_addresses(each, wanted.host) for each in wanted.files)
    return replace(
        wanted,
        files=(mark, *unit_files({UNIT: _render_nat_address_unit(wanted.host)}), *files),
        units=(UNIT, *wanted.units),
    )


def _listen_on_all_addresses(file: DesiredFile, host: str) -> DesiredFile:
    """Change the listeners of etcd and the cache.  Our own programs read `MARK` instead."""
    if file.path == f"{UNITS}/{ETCD}":
        options = [f"--listen-{kind}-urls=https://" for kind in ("client", "peer")]
        old, new = f"{bracket_ipv6(host)}:", f"{bracket_ipv6(wildcard_address(host))}:"
    elif file.path in (f"{cache.DIRECTORY}/{n}" for n in (cache.SERVER_CONF, cache.SENTINEL_CONF)):
        options, old, new = ["\nbind "], f"{ip_address(host)}\n", f"{wildcard_address(host)}\n"
    else:
        return file
    text = file.content.decode()
    for each in options:
        text = text.replace(each + old, each + new)
    return replace(file, content=text.encode())


def _render_nat_address_unit(host: str) -> str:
    """Render the unit.  The kernel must not choose this address for packets that leave."""
    only_here = "preferred_lft 0" if ":" in host else "scope host"
    return f"""[Unit]
Description=Flightmode: the public address, for this machine's own connections
Before={ETCD} {FENCE} {AGENT} {cache.SERVER} {cache.SENTINEL}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip address replace {host} dev lo {only_here}

[Install]
WantedBy=multi-user.target
"""
