"""Every key that Flightmode keeps in the store: its name, who writes it, who reads it.

All of them lie below one prefix, so that several clusters may share an etcd and
one range read gives a node everything it decides by:

    /flightmode/<cluster>/
        state               the one key that decides (I4)
        config              dynamic settings
        timeline            the highest timeline in the backups
        members/<node>      what a node publishes of itself
        ancestors/<node>    the long part of that record's history
        restorable          how far the backups restore
        requests/<kind>     what a person asks for, with an expiry
        requests/<kind>/<node>
        events/<kind>       how the last request of a kind ended, bounded
        events/<kind>/<node>

But for what grows and decides nothing: each look at the store would be slower by it.

    /flightmode-history/<cluster>/
        <term>              one entry per change of leader, bounded

And for what the stewards do, which no failover needs:

    /flightmode-steward/<cluster>/
        duties/<duty>       the node that does it now
        reports/<duty>      what came of it
        wishes/<duty>       what a person asks for
        readings/<node>     how busy that machine was
        proofs/<node>       which outside services that node can use
        deeds               what people asked for and acknowledged, under their names
        slots/<node>        the logical slots that are there
        archived/<node>     how far a user's own archive_command is

And for the web entry.  Its certificate has a private key, so the stewards' rounds don't read it:

    /flightmode-entry/<cluster>/
        wishes              drains and maintenance
        probes/<node>       which entries that node reaches
        dns                 the published addresses, and their latest changes
        certificate         the ACME account, and the site's certificate
        floating            the holder of the floating address, and its latest moves
        trials/<node>       that node's test of the DNS provider
        fault               the order of an entry drill

The running drill is the stewards' report `drills`.  The rest is not read in their rounds:

    /flightmode-drills/<cluster>/
        history             the last results of each kind, bounded
        writers/<hash>      what one proxy's writer has measured

The application's releases:

    /flightmode-releases/<cluster>/
        record              the wanted release, the open order and the last outcomes
        progress            what the latest order has reported
        heartbeat           rewritten while a node's conductor runs

etcd's members belong to no single cluster:

    /flightmode-seats/
        <node>              which machine may repair that node's member

`restorable` and a report keep the long parts of their histories at `<their key>/ancestors`.

Names are checked here once, so that no node name can climb into another key.
"""

import re
from typing import Final

ROOT: Final = "/flightmode/"
_HISTORY_ROOT: Final = "/flightmode-history/"
_STEWARD_ROOT: Final = "/flightmode-steward/"
_ENTRY_ROOT: Final = "/flightmode-entry/"
_RELEASES_ROOT: Final = "/flightmode-releases/"
_DRILL_ROOT: Final = "/flightmode-drills/"
_SEAT_ROOT: Final = "/flightmode-seats/"
NAME: Final = re.compile(r"[a-z0-9]([a-z0-9_.-]{0,61}[a-z0-9])?")
"""What a cluster, a node, or a kind may be called: like a host name's label, in lower case."""

TERM_DIGITS: Final = 12
"""Terms are padded to this width, so that the order of keys is the order of terms."""

_MEMBER: Final = re.compile(rf"({ROOT}[^/]+/)members/([^/]*)")
_REPORT: Final = re.compile(rf"{ROOT}[^/]+/restorable|{_STEWARD_ROOT}[^/]+/reports/[^/]+")
_ANCESTORS: Final = re.compile(rf"{ROOT}[^/]+/ancestors/[^/]+|(?:{_REPORT.pattern})/ancestors")


def _validate_name(what: str, value: str) -> str:
    if NAME.fullmatch(value) is None or ".." in value:
        raise ValueError(f"{value!r} is not a valid {what} name")
    return value


def cluster_prefix(cluster: str) -> str:
    """The prefix of all keys of `cluster`.  Read by every node, before each decision."""
    return f"{ROOT}{_validate_name('cluster', cluster)}/"


def state(cluster: str) -> str:
    """The agreed state: term, leader, mode, sync set, renewal.

    Written, by comparison with its revision only: by the leader (renewal, sync set, handover)
    and by a claimant (S3).  Read by everybody.
    """
    return f"{cluster_prefix(cluster)}state"


def seat(node: str) -> str:
    """The ID of the etcd member for which this node's present machine was prepared, in hex.  Empty: it has none.

    Written by `node replace`, so a founder has no such key.  Read by etcd's guard.
    """
    return f"{_SEAT_ROOT}{_validate_name('node', node)}"


def config(cluster: str) -> str:
    """Dynamic settings.

    Written by an operator's command, by comparison with its revision.  Read by every node.
    """
    return f"{cluster_prefix(cluster)}config"


def archived_timeline(cluster: str) -> str:
    """The highest timeline in the backup repository.

    Written by the leader's steward.  Read by every node, so that a promotion can avoid that number
    without waiting for the storage or for a second read (B3).
    """
    return f"{cluster_prefix(cluster)}timeline"


def restorable_wal(cluster: str) -> str:
    """How far the backups restore.  Written by the leader's steward.  Its agent trims the witness's WAL by it."""
    return f"{cluster_prefix(cluster)}restorable"


def members_prefix(cluster: str) -> str:
    """The prefix of all members' keys.  Read by every node and by the proxies."""
    return f"{cluster_prefix(cluster)}members/"


def member(cluster: str, node: str) -> str:
    """The record that `node` publishes about itself (addresses, role, LSNs, health).

    Written only by that node.  Read by every node, but never trusted as the ground for a claim.
    """
    return f"{members_prefix(cluster)}{_validate_name('node', node)}"


def requests_prefix(cluster: str) -> str:
    """The prefix of all open requests.  Read by every node."""
    return f"{cluster_prefix(cluster)}requests/"


def request(cluster: str, kind: str, node: str | None = None) -> str:
    """An operator's request (switchover, pause, restart of `node`, …), with an expiry.

    Written by the operator's command if no request of that kind is open.  Read and, when it is
    done or has expired, deleted by the leader; one that names a node, by that node.
    """
    return _build_kind_node_key(requests_prefix(cluster), kind, node)


def history_prefix(cluster: str) -> str:
    """The prefix of the history; in the order of terms.  Read by commands, not by decisions."""
    return f"{_HISTORY_ROOT}{_validate_name('cluster', cluster)}/"


def term_history(cluster: str, term: int) -> str:
    """The node that became the leader in `term`, and why.

    Written once, by the claimant, in the transaction that begins the term; the oldest are
    deleted by later claimants.  Read by commands.
    """
    if not 0 <= term < 10**TERM_DIGITS:
        raise ValueError(f"{term} is not a valid term")
    return f"{history_prefix(cluster)}{term:0{TERM_DIGITS}d}"


def events_prefix(cluster: str) -> str:
    """The prefix of the outcomes of requests.  Read by commands."""
    return f"{cluster_prefix(cluster)}events/"


def request_outcome(cluster: str, kind: str, node: str | None = None) -> str:
    """The outcome of the last request of that kind.

    Written by the node that carried it out, in the transaction that deletes the request.  Read by
    the command that waits for it.  There is one key per kind and node, so their number is bounded.
    """
    return _build_kind_node_key(events_prefix(cluster), kind, node)


def steward_prefix(cluster: str) -> str:
    """The prefix of what the stewards write.  Read by them, and by commands."""
    return f"{_STEWARD_ROOT}{_validate_name('cluster', cluster)}/"


def duty_holder(cluster: str, name: str) -> str:
    """Which node has the duty, and for how long.

    Written by that node's steward, by comparison with its revision.  Read by all stewards.
    """
    return f"{steward_prefix(cluster)}duties/{_validate_name('duty', name)}"


def duty_report(cluster: str, name: str) -> str:
    """A duty's latest report.

    Written by the steward that has the duty, in a transaction that fails when it is no longer its
    own.  Read by stewards, and by commands.
    """
    return f"{steward_prefix(cluster)}reports/{_validate_name('duty', name)}"


def proofs_prefix(cluster: str) -> str:
    """The prefix of all nodes' proofs.  Read by each node's API."""
    return f"{steward_prefix(cluster)}proofs/"


def service_proof(cluster: str, node: str) -> str:
    """Which outside services that node can use.  Written by its own steward alone."""
    return f"{proofs_prefix(cluster)}{_validate_name('node', node)}"


def readings_prefix(cluster: str) -> str:
    """The prefix of all nodes' readings.  Read by commands."""
    return f"{steward_prefix(cluster)}readings/"


def load_reading(cluster: str, node: str) -> str:
    """How busy that machine was, hour by hour.

    Written by its own steward alone.  Read by that steward when it starts, and by commands.
    """
    return f"{readings_prefix(cluster)}{_validate_name('node', node)}"


def audit_log(cluster: str) -> str:
    """The audit log of people's requests, bounded.

    Written by the API and by stewards, by comparison with its revision.  Read by commands.
    """
    return f"{steward_prefix(cluster)}deeds"


def slots_prefix(cluster: str) -> str:
    """The prefix of the nodes' reports on logical slots.  Read by commands."""
    return f"{steward_prefix(cluster)}slots/"


def logical_slots(cluster: str, node: str) -> str:
    """The leader's logical slots, or those that would survive this standby's promotion.

    Written by its own steward alone.  Read by commands.
    """
    return f"{slots_prefix(cluster)}{_validate_name('node', node)}"


def user_archive_progress(cluster: str, node: str) -> str:
    """The progress of a user's own archive_command on that node, when it last led.

    Written by its own steward alone.  Read by the stewards of the others.
    """
    return f"{steward_prefix(cluster)}archived/{_validate_name('node', node)}"


def duty_request(cluster: str, name: str) -> str:
    """An operator's request to a duty, such as a backup now.

    Written by the operator's command, also by a restore that needs the last changes stored.  Read
    by that steward, whose report says that it is done.
    """
    return f"{steward_prefix(cluster)}wishes/{_validate_name('duty', name)}"


def entry_prefix(cluster: str) -> str:
    """The prefix of the web entry's records.  Read by the stewards and the API."""
    return f"{_ENTRY_ROOT}{_validate_name('cluster', cluster)}/"


def entry_record(cluster: str, kind: str, node: str | None = None) -> str:
    """One of the web entry's records.

    One with a node's name is written by that node's steward alone.  The others are written by
    comparison with their revision: the wishes by the API, the rest by the holder of their duty.
    """
    return _build_kind_node_key(entry_prefix(cluster), kind, node)


def releases_prefix(cluster: str) -> str:
    """The prefix of the releases' records.  Read by the database nodes' stewards and APIs."""
    return f"{_RELEASES_ROOT}{_validate_name('cluster', cluster)}/"


def releases_heartbeat(cluster: str) -> str:
    """Rewritten by the steward whose conductor runs.  If it stays unchanged, another steward takes the order."""
    return f"{releases_prefix(cluster)}heartbeat"


def releases_record(cluster: str) -> str:
    """The wanted release, the open order and the last outcomes."""
    return f"{releases_prefix(cluster)}record"


def releases_progress(cluster: str) -> str:
    """What the latest order has reported."""
    return f"{releases_prefix(cluster)}progress"


def list_signed_keys(cluster: str) -> tuple[str, ...]:
    """The prefix and the keys that only a database node may write: see `signed_store.py`."""
    requests = (duty_request(cluster, each) for each in ("backups", "rehearsal", "flight", "drills"))
    kinds = ("wishes", "dns", "certificate", "floating", "fault")
    entry = (entry_record(cluster, each) for each in kinds)
    return (requests_prefix(cluster), *requests, *entry, releases_record(cluster), releases_progress(cluster))


def drill_history(cluster: str) -> str:
    """The results of drills.  Written in the transaction that ends a drill.  Read by commands."""
    return f"{_DRILL_ROOT}{_validate_name('cluster', cluster)}/history"


def drill_writers_prefix(cluster: str) -> str:
    """The prefix of the writers' reports.  Written by the API during a drill, and read by it."""
    return f"{_DRILL_ROOT}{_validate_name('cluster', cluster)}/writers/"


def find_ancestors_key(key: str) -> str | None:
    """The key of the lists that this record names in its short form.  None: it has no such form.

    A member's lists lie outside `members/`, which has only records.
    """
    if found := _MEMBER.fullmatch(key):
        return f"{found[1]}ancestors/{found[2]}"
    return f"{key}/ancestors" if _REPORT.fullmatch(key) else None


def widen_to_ancestors(prefix: str) -> str:
    """Return a prefix that covers the records under this one, and their lists."""
    return found[1] if (found := _MEMBER.fullmatch(prefix)) else prefix


def is_ancestors(key: str) -> bool:
    return _ANCESTORS.fullmatch(key) is not None


def is_member(key: str) -> bool:
    return _MEMBER.fullmatch(key) is not None


def _build_kind_node_key(below: str, kind: str, node: str | None) -> str:
    key = f"{below}{_validate_name('kind', kind)}"
    return key if node is None else f"{key}/{_validate_name('node', node)}"


def parse_member_node(cluster: str, key: str) -> str | None:
    """The node of a `members` key; None if it is another key."""
    rest = key.removeprefix(members_prefix(cluster))
    return rest if rest != key and NAME.fullmatch(rest) else None
