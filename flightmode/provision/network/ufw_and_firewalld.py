"""The firewall that a host has besides ours: opens our ports in ufw, and names firewalld.  Pure.

A packet must pass every firewall, so what our own tables accept, another may still drop.  Our rules
in ufw are those with our comment.  All others are the user's, and are never changed.
"""

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.model.web.entry_controller_settings import RULES as ENTRY_RULES
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import DesiredHost, HostRole
from flightmode.provision.desired.nftables import parse_allow_rules
from flightmode.provision.step import ProvisionStep
from flightmode.shell_template import sh

UFW: Final = "ufw"
FIREWALLD: Final = "firewalld"
OURS: Final = "flightmode"
OF_ENTRY: Final = "flightmode entry"
"""The comment on an entry's rules.  They outlast the others when an entry leaves."""
_ANY: Final = ""
_ADDED: Final = re.compile(r"ufw (?:allow|deny|reject|limit) (?:log\S* )?(.*?)(?: comment '(.*)')?")


@dataclass(frozen=True, slots=True)
class HostFirewalls:
    """The firewalls in front of a host's ports, apart from ours."""

    names: tuple[str, ...] = ()
    """Those that are switched on."""
    ufw: Mapping[str, str] | None = None
    """ufw's rules without their action, each with its comment.  None if it is not installed."""
    ipv6: bool = True
    """Whether ufw takes rules for IPv6."""
    addresses: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """What the host resolves each host name to.  ufw takes no names."""


def render_firewall_probe(wanted: DesiredHost) -> str:
    """A shell script that prints what `HostFirewalls` holds, and changes nothing."""
    names = dict.fromkeys(source for _, source, _, _ in _list_allowed_traffic(wanted) if _is_hostname(source))
    return render_program(__file__, "probe_firewalls.sh", ufw=UFW, names=list(names), firewalld=FIREWALLD)


def parse_firewall_probe(answer: str) -> HostFirewalls:
    """Parse the output of `render_firewall_probe`.  Other lines are ignored."""
    names, rules, addresses = list[str](), dict[str, str](), dict[str, tuple[str, ...]]()
    lines = answer.splitlines()
    for line in lines:
        match line.split():
            case ["front", "on", name]:
                names.append(name)
            case ["front", "rule", *words] if found := _ADDED.fullmatch(" ".join(words)):
                rules[found[1]] = found[2] or ""
            case ["front", "address", name, address]:
                addresses[name] = (*addresses.get(name, ()), address)
    ufw = rules if "front installed" in lines else None
    return HostFirewalls(tuple(names), ufw, "front ipv4" not in lines, addresses)


def plan_ufw_rules(wanted: DesiredHost, front: HostFirewalls) -> list[ProvisionStep]:
    """Add the rules that ufw lacks, and then delete those of ours that are no longer needed.

    A ufw that is switched off gets them too, or a later `ufw enable` would break the cluster.
    A rule for certain hosts goes first, before a `deny 5432` of the user.  A rule for everybody
    goes last, so that an address which the user has banned stays banned.
    """
    if front.ufw is None:
        return []
    needed = _needed_ufw_rules(wanted, front)
    commands = [
        sh(t"ufw {'prepend ' if rule.startswith('from ') else '':raw}allow {rule.split()} comment '{comment:raw}'")
        for rule, comment in needed.items()
        if rule not in front.ufw
    ]
    # An entry that leaves serves until its address is out of DNS.
    ours = (OURS, OF_ENTRY) if wanted.has_entry else (OURS,)
    old = (rule for rule, comment in front.ufw.items() if comment in ours and rule not in needed)
    commands += [shlex.join(["ufw", "delete", "allow", *rule.split()]) for rule in old]
    title = "update Flightmode's rules in the firewall ufw"
    return [ProvisionStep(title, "\n".join(("set -e", *commands)))] if commands else []


def list_firewall_problems(wanted: DesiredHost, front: HostFirewalls) -> Iterator[str]:
    """Report what no rule can mend.  Each sentence continues after the host's name."""
    if UFW in front.names and not front.ipv6 and ":" in wanted.host:
        yield (
            "has the firewall ufw, which drops all of IPv6: set IPV6=yes in /etc/default/ufw, and "
            "run `ufw reload` there"
        )


def describe_suspect_firewalls(front: HostFirewalls) -> str:
    """Name the firewalls that may close a port, in words that continue after the host's name."""
    words = {
        UFW: "has the firewall ufw: look for a rule that denies one of Flightmode's ports, or "
        "outgoing traffic, in `sudo ufw status verbose`",
        FIREWALLD: "has the firewall firewalld, which Flightmode does not change: look for "
        "Flightmode's ports in `sudo firewall-cmd --list-all`",
    }
    return "; and ".join(words[name] for name in front.names)


def remove_ufw_rules_command(*comments: str) -> str:
    """Return a shell command that deletes the rules with these comments, if there is a ufw."""
    ours = f"s/^ufw (allow .*) comment '({'|'.join(comments)})'$/\\1/p"
    return sh(t"""if command -v ufw >/dev/null; then
    added=$(LC_ALL=C ufw show added) || exit 1
    echo "$added" | sed -nE {ours} | xargs -r -L 1 ufw delete >/dev/null || exit 1
fi""")


def _list_allowed_traffic(wanted: DesiredHost) -> Iterator[tuple[str, str, int, str]]:
    """Yield the comment, source, port and protocol of all that our own tables let in."""
    guarded = set[int]()
    for file in (each for each in wanted.files if each.path.endswith(".nft")):
        for source, port, over in parse_allow_rules(file.content.decode()):
            guarded.add(port)
            # Whether a proxy of the user gets through ufw to the application is the user's choice.
            if port != wanted.closed_port:
                yield OF_ENTRY if file.path == ENTRY_RULES else OURS, source, port, over
    # The port of an application's proxy is for that machine itself.
    of_node = () if wanted.role is HostRole.APP else wanted.ports
    of_entry = [port for port, unit in wanted.entry_ports.items() if unit == HAPROXY]
    for comment, ports in ((OURS, of_node), (OF_ENTRY, of_entry)):
        yield from ((comment, _ANY, port, "tcp") for port in ports if port not in guarded)


def _needed_ufw_rules(wanted: DesiredHost, front: HostFirewalls) -> dict[str, str]:
    """The rules that the host needs, spelled as `ufw show added` does, with their comments."""
    rules, ports_of = dict[str, str](), dict[tuple[str, str, str], set[int]]()
    for comment, source, port, over in _list_allowed_traffic(wanted):
        for address in _resolve_source(source, front):
            if address == _ANY:
                rules[f"{port}/{over}"] = comment
            else:
                ports_of.setdefault((comment, address, over), set()).add(port)
    for (comment, address, over), ports in ports_of.items():
        listed = ",".join(map(str, sorted(ports)))
        rules[f"from {address} to any port {listed} proto {over}"] = comment
    return rules


def _resolve_source(source: str, front: HostFirewalls) -> Iterable[str]:
    if source == _ANY:
        return [_ANY]
    texts = front.addresses.get(source, ()) if _is_hostname(source) else (source,)
    networks = (ip_network(each, strict=False) for each in texts)
    return [
        _ANY if not each.prefixlen else str(each.network_address if each.num_addresses == 1 else each)
        for each in networks
        if each.version == 4 or front.ipv6
    ]


def _is_hostname(source: str) -> bool:
    try:
        ip_network(source, strict=False)
    except ValueError:
        return source != _ANY
    return False
