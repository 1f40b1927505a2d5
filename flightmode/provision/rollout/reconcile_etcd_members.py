"""Keeps etcd's members in line with the nodes: removes old members, and announces new ones.

A member whose disk is gone gets both: it is removed, and joins again empty.

A new member is a learner without a vote until it has started and caught up.  So etcd keeps its
quorum as long as a majority of the old members runs, even if the new machine never comes.

Source: etcd's operations guide, "Runtime reconfiguration": remove first, then add, so that the
quorum is never larger than it has to be; etcd's "Learner" design.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

from flightmode.config import Config
from flightmode.errors import RequestRefused, RequestUnfinished, StoreUnknown
from flightmode.model.cluster.etcd_start import MEMBER_VARIABLE
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.model.text.plural import format_count
from flightmode.polling import Poll
from flightmode.provision.desired.desired_state import ETCD, ETCD_DROP_INS, STATE, DesiredFile, Ownership
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.shell_template import sh
from flightmode.store.etcd_members import EtcdHealth, EtcdMember, EtcdMembers

DROP_IN = f"{ETCD_DROP_INS}/rejoin.conf"
ETCD_DATA = f"{STATE}-etcd"
_MEMBER = "for etcd's member "
_KNOWN_WITHIN_S = 20.0
_AGAIN_S = 0.5


async def add_member(
    members: EtcdMembers, config: Config, name: str, *, gone: int | None = None, held: int | None = None
) -> int:
    """Make etcd expect this node as a new member, and return its ID.

    `gone` is the member to remove, and `held` the one whose data the node's machine has.  A member
    that has started and lost its data must never return under its ID, because it has forgotten its
    votes.  May be repeated.  Raises StoreUnknown, RequestRefused.
    """
    await withdraw_seat(members, name)
    member = await _retry_until_answered(lambda: _try_add_member(members, config, name, {gone}, held))
    await _retry_until_answered(lambda: members.reserve_seat(name, member))
    return member


async def withdraw_seat(members: EtcdMembers, name: str) -> None:
    """Keep the guard on this node's machine from changing etcd's members.  Raises StoreUnknown."""
    await _retry_until_answered(lambda: members.reserve_seat(name, None))


async def _try_add_member(
    members: EtcdMembers, config: Config, name: str, gone: set[int | None], held: int | None
) -> int:
    url, ours = _peer_url(config, name), {_peer_url(config, each) for each in config.nodes}

    def is_over(each: EtcdMember) -> bool:
        if not each.name:
            # Announced, and its machine never came.
            return not ours & set(each.peer_urls)
        return each.name == name and (url not in each.peer_urls or each.id != held)

    for each in await members.list():
        if each.id in gone or is_over(each):
            await members.remove(each.id)
    if not any(url in each.peer_urls for each in await members.list()):
        await members.add(url)
    for each in await members.list():
        if url in each.peer_urls:
            return each.id
    raise RequestRefused(f"etcd did not accept {url} as a new member", hint="flightmode status")


async def promote_learners(members: EtcdMembers, config: Config, names: Collection[str], within_s: float) -> None:
    """Promote these nodes' members, each once it has started and caught up.

    May be repeated.  After RequestUnfinished, etcd continues without them.
    """
    urls, last = {_peer_url(config, name): name for name in names}, "etcd does not answer"
    async for _ in Poll(within_s, _AGAIN_S):
        try:
            found = [each for each in await members.list() if urls.keys() & set(each.peer_urls)]
            waiting = [each for each in found if each.learner]
            if absent := urls.keys() - {url for each in found for url in each.peer_urls}:
                # Its guard may be about to add it again.
                last = f"etcd has no member at {', '.join(sorted(absent))}"
            elif not waiting:
                return
            for each in waiting:
                last = f"no contact from {', '.join(each.peer_urls)}"
                if each.name:
                    await members.promote(each.id)
        except StoreUnknown as unknown:
            last = unknown.message
    text = (
        f"etcd on {', '.join(names)} has not joined the others after {within_s:.0f} s, and "
        f"they continue without it: {last}. The machines must reach each other at "
        f"{', '.join(urls)}: check your provider's firewall"
    )
    raise RequestUnfinished(text, hint="flightmode node finish")


async def list_members(members: EtcdMembers) -> Sequence[EtcdMember]:
    """List all members, retrying during an election.  Raises StoreUnknown."""
    return await _retry_until_answered(members.list)


def find_member_id(known: Sequence[EtcdMember], name: str) -> int | None:
    """Return the ID of the member with that name, or None if none has started."""
    return next((each.id for each in known if each.name == name), None)


async def remove_stray_member(members: EtcdMembers, config: Config) -> None:
    """Remove the member that is none of flightmode.toml's nodes.

    May be repeated.  Raises StoreUnknown, or RequestRefused if there are two such members.
    """
    await _retry_until_answered(lambda: _try_remove_stray_member(members, config))


async def _try_remove_stray_member(members: EtcdMembers, config: Config) -> None:
    urls = {_peer_url(config, name) for name in config.nodes}
    known = await members.list()
    strays = [each for each in known if not urls & set(each.peer_urls)]
    if len(strays) > 1:
        total, verb = format_count(len(known), "member"), "is" if len(strays) == 1 else "are"
        text = f"{len(strays)} of etcd's {total} {verb} not in flightmode.toml"
        raise RequestRefused(text, hint="flightmode status")
    stay = [each for each in known if each.name and not each.learner and each not in strays]
    for stray in strays:
        await _move_etcd_leader(members, stray, stay)
        await members.remove(stray.id)


def nodes_without_member(known: Sequence[EtcdMember], config: Config) -> frozenset[str]:
    """Return the nodes that the operator has removed from etcd because their machines are lost.

    Empty if a member matches no node of flightmode.toml: then a node has another name or address.
    """
    urls = {_peer_url(config, name): name for name in config.nodes}
    have = {each.name or _node_at_peer_url(each, urls) for each in known}
    nodes = frozenset(config.nodes)
    return nodes - have if known and have <= nodes else frozenset()


def _node_at_peer_url(member: EtcdMember, urls: Mapping[str, str]) -> str:
    """Return the node at whose address the member was announced, or an empty string."""
    return next((urls[url] for url in member.peer_urls if url in urls), "")


def describe_moved_nodes(known: Sequence[EtcdMember], config: Config) -> Mapping[str, str]:
    """Describe each node whose name or address differs between flightmode.toml and etcd.

    A member that has not started has no name yet, and is known only by its address.  An empty
    member list proves nothing.
    A node without a member has not moved, unless another member is left over.
    """
    if not known:
        return {}
    urls = {_peer_url(config, name): name for name in config.nodes}
    at = {url: each.name for each in known for url in each.peer_urls}
    where = {each.name: ", ".join(each.peer_urls) for each in known if each.name}
    found, gone = {}, nodes_without_member(known, config)
    for url, name in urls.items():
        if at.get(url) in (name, "") or name in gone:
            continue
        if name in where:
            found[name] = f"etcd has {name} at {where[name]}, but flightmode.toml says {url}"
        elif url in at:
            found[name] = f"etcd has {at[url]} at {url}, but flightmode.toml has {name} there"
        else:
            told = ", ".join(f"{each} at {there}" for each, there in where.items())
            found[name] = f"etcd has no member {name} at {url}; it has {told}"
    return found


def _peer_url(config: Config, name: str) -> str:
    node = config.nodes[name]
    return f"https://{bracket_ipv6(node.host)}:{node.etcd_peer_port}"


async def _move_etcd_leader(members: EtcdMembers, gone: EtcdMember, stay: list[EtcdMember]) -> None:
    """Move etcd's leadership away first.  A removed leader loses the requests forwarded to it."""
    said = [each for each in (await members.health()).values() if isinstance(each, EtcdHealth)]
    if stay and any(each.leader_id == gone.id for each in said):
        await members.move_leader(stay[0].id)


async def _retry_until_answered[T](act: Callable[[], Awaitable[T]]) -> T:
    """Retry `act` while etcd doesn't answer.  The member list shows each attempt what was done.

    etcd may be electing a leader, or may refuse a change ("unhealthy cluster") because a member has
    been connected for less than 5 s.
    """
    async for _ in Poll(_KNOWN_WITHIN_S, _AGAIN_S):
        try:
            return await act()
        except StoreUnknown as unknown:
            last = unknown
    raise last


def build_join_drop_in(member: int, known: Sequence[EtcdMember], config: Config) -> DesiredFile:
    """Build the drop-in that makes an empty etcd join the existing members.

    etcd exits unless the list matches the actual members.  The file also records which member the
    data belongs to, for later commands.  etcd ignores it once it has data, so it may stay.
    """
    urls = {_peer_url(config, name): name for name in config.nodes}
    others = ",".join(f"{_node_at_peer_url(each, urls) or each.name}={each.peer_urls[0]}" for each in known)
    text = f"""# {_member_id_marker(member)}
[Service]
Environment=ETCD_INITIAL_CLUSTER_STATE=existing
Environment={MEMBER_VARIABLE}={member:x}
Environment="ETCD_INITIAL_CLUSTER={others}"
"""
    return DesiredFile(DROP_IN, text.encode(), Ownership(0o644, "root:root"), ())


def plan_data_cleanup(name: str, member: int) -> HostPlan:
    """Plan to move a removed member's data aside, because it would keep etcd from starting.

    The data of this very member is left alone, so the step may be repeated after it has started.
    """
    command = sh(t"""set -e
grep -qsx {f"# {_member_id_marker(member)}"} {DROP_IN} && exit 0
known=$(systemctl show --property=LoadState --value {ETCD})
[ "$known" = not-found ] || systemctl stop {ETCD}
[ -e {ETCD_DATA}/member ] || exit 0
aside={ETCD_DATA}.old-$(date +%Y%m%dT%H%M%S)
{render_durable_move(ETCD_DATA, '"$aside"'):raw}
echo "$aside"
""")
    return HostPlan(name, (), (ProvisionStep("move etcd's old data aside", command, tells=True),))


OFFERED = """
. /etc/os-release
known=$(apt-cache policy etcd-server 2>/dev/null |
    sed -nE 's/^ +(Installed|Candidate): ([0-9].*)/\\2/p')
case "$VERSION_ID" in 12) usual=3.4 ;; *) usual=3.5 ;; esac
echo "${known:-$usual}" | head -n 1
"""
"""A shell command that prints the version of etcd that a machine has, or would get."""


def find_version_conflict(offered: str, members: Iterable[str]) -> str | None:
    """Return why etcd of that version can't join these members, or None if it can.

    etcd starts only where its minor version is no less than that of the cluster, which is the least
    of its members' (membership/cluster.go, version/version.go).
    """
    least = min(map(_parse_major_minor, members), default=(0, 0))
    if _parse_major_minor(offered) >= least:
        return None
    return (
        f"would get etcd {offered.strip()}, but the others have {least[0]}.{least[1]} and accept "
        "no older member: use a machine with the same Debian release as theirs, or a newer one"
    )


def _parse_major_minor(version: str) -> tuple[int, int]:
    """Parse major and minor version.

    An unknown version counts as the newest, so it blocks nothing.
    """
    found = re.match(r"(\d+)\.(\d+)", version.strip())
    return (int(found[1]), int(found[2])) if found else (99, 0)


HELD = f"[ ! -e {ETCD_DATA}/member ] || cat {DROP_IN} 2>/dev/null || true"
"""A shell command whose output `parse_member_id` parses."""


def parse_member_id(printed: str) -> int | None:
    """Return the ID of the member whose data a machine has, if one of our commands announced it."""
    first, _, _ = printed.partition("\n")
    _, said, number = first.partition(_MEMBER)
    return int(number, 16) if said else None


def _member_id_marker(member: int) -> str:
    return f"{_MEMBER}{member:x}"
