"""The history of a run: the facts that the checkers judge, and a readable story.

The facts are objective, and not any node's view: what etcd really holds, and what clients were
really told.  `at_s` is the simulation's time, the same for all nodes.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from flightmode.model.cluster.cluster_state import ClusterState, RequestKind

Rows = frozenset[int]

UNTOLD = "nobody can tell"
"""The verdict on a healing after which only the node that was left out may lead."""


@dataclass(frozen=True, slots=True)
class StateChanged:
    """A swap of the `state` key was carried out by etcd."""

    at_s: float
    node: str
    """Whose swap it was."""
    revision: int
    old: ClusterState | None
    new: ClusterState | None
    """The new state, or None if it was deleted."""
    sent_s: float
    """When it was sent, by the clock of that node …"""
    life: int
    """… in this life of its machine."""
    compared: bool
    """It was a compare-and-swap of this very key."""
    true_wall_s: float
    holds: Rows | None
    """When the leader changed: what the new leader has flushed."""
    busy: str | None
    """When the leader changed: why its data directory is of no use at this moment."""
    ran: bool
    """When the leader changed: the old leader's Postgres runs as a primary, and is not ending."""
    missed_s: float | None = None
    """When the leader changed: for how long two others had both missed every sign of life of the
    old one's machine, and the state no renewal, in the moment in which this was sent."""
    gave: Rows | None = None
    """When the old leader gave the term away in a switchover: what it has flushed itself."""
    able: bool = True
    """Whether the node that swapped it has its fence and its data,
    so that it could start PostgreSQL."""


@dataclass(frozen=True, slots=True)
class StateKnown:
    """An answer told a node what the state is (None: its swap has an unknown outcome)."""

    at_s: float
    node: str
    state: ClusterState | None


@dataclass(frozen=True, slots=True)
class Began:
    """A new agent, which knows nothing of what the one before was told, or was about to do."""

    at_s: float
    node: str


@dataclass(frozen=True, slots=True)
class Acknowledged:
    """A client was told that its row is committed."""

    at_s: float
    node: str
    row: int


@dataclass(frozen=True, slots=True)
class Seen:
    """A client read this row."""

    at_s: float
    node: str
    row: int


@dataclass(frozen=True, slots=True)
class BecamePrimary:
    """Postgres takes clients' writes from here on."""

    at_s: float
    node: str
    timeline: int
    promoted: bool
    holds: Rows
    state: ClusterState | None
    """As etcd really has it in this moment."""


@dataclass(frozen=True, slots=True)
class TimelineBegan:
    """A promotion wrote the first record of a timeline."""

    at_s: float
    node: str
    timeline: int
    parent: int


@dataclass(frozen=True, slots=True)
class Extended:
    """The fence took a deadline, or goes on by one after its machine stood still."""

    at_s: float
    node: str
    life: int
    term: int
    deadline_s: float
    now_s: float
    wall_s: float


@dataclass(frozen=True, slots=True)
class Restored:
    """A person has replaced a node's data with that of the backups."""

    at_s: float
    node: str
    holds: frozenset[int]


@dataclass(frozen=True, slots=True)
class Forgot:
    """A node's disk has lost these flushed rows."""

    at_s: float
    node: str
    rows: frozenset[int]
    awaited: frozenset[int] = frozenset()
    """Those that a machine has for which the next primary must wait."""
    unnoticed: frozenset[int] = frozenset()
    """Those that only a silent old primary has.  They look like commits that were never acknowledged."""


@dataclass(frozen=True, slots=True)
class Promised:
    """A standby has promised its leader not to claim (S6)."""

    at_s: float
    node: str
    to: str
    term: int
    until_s: float
    """By the simulation's time."""


@dataclass(frozen=True, slots=True)
class PermissionEnded:
    """The fence's permission ended."""

    at_s: float
    node: str
    why: str
    primary: bool
    """A primary was stopped by it."""
    state: ClusterState | None
    agent_well: bool
    """Its agent ran, and had run for a while."""
    fence_well: bool
    """The fence could be told of a later deadline, and could have been for a while."""
    wall_s: float
    """By the clock of that machine: whose pause is over is not fenced in it."""
    calm_s: float = 0.0
    """For how long nothing had failed or returned, and all links and etcd were healthy."""
    hung: bool = False
    """Its postmaster hung, so SIGKILL ended it, when the fence's patience was over."""
    missed_calls: tuple[tuple[float, float], ...] = ()


@dataclass(frozen=True, slots=True)
class RanBeside:
    """A primary runs, nobody is ending it, and another node leads."""

    at_s: float
    node: str
    state: ClusterState
    for_s: float
    """How long ago that one took over."""
    heard_s: float
    """For how long its agent and its fence have run well, and etcd has answered them."""
    bound: bool
    """Its permission had an end when the other one took over, and its fence gets to run."""


@dataclass(frozen=True, slots=True)
class Killed:
    """An agent had all of a primary that ran ended by SIGKILL."""

    at_s: float
    node: str
    state: ClusterState | None
    hung_s: float = 0.0
    """How long its postmaster had hung by then."""


@dataclass(frozen=True, slots=True)
class Parted:
    """A primary was asked to stop, and ends its clients' sessions."""

    at_s: float
    node: str
    state: ClusterState | None
    said: bool
    """Its record in etcd says that it is about to."""
    asked: bool
    """Its agent has asked for a record that etcd has not confirmed."""
    lacks: int = 0
    """How many bytes of its WAL the sync standby has not flushed."""


@dataclass(frozen=True, slots=True)
class SentNoMore:
    """A primary that is being stopped was made to end a standby's connection."""

    at_s: float
    node: str
    to: str
    lacks: int
    """How many bytes that one has not flushed …"""
    moved_s: float
    """… and when it last told that it has more."""


@dataclass(frozen=True, slots=True)
class Published:
    """An agent heard that its record is in etcd, or gave up, and had asked for that so long ago."""

    at_s: float
    node: str
    took_s: float


@dataclass(frozen=True, slots=True)
class Stood:
    """A machine stood still, uncounted by CLOCK_BOOTTIME, and goes on."""

    at_s: float
    node: str
    life: int
    now_s: float
    """Its CLOCK_BOOTTIME all the while."""
    for_s: float
    """As far as its clocks tell: one that is set wrongly in the same instant may hide some."""


@dataclass(frozen=True, slots=True)
class Discarded:
    """A data directory was rewound, or another one was put in its place."""

    at_s: float
    node: str
    how: str
    lost: Rows
    """Rows that it held, and that nothing on this machine holds any more."""
    source: Rows
    """What is now in its place holds these."""


@dataclass(frozen=True, slots=True)
class CopyBegan:
    """A program begins to write a node's data directory: a clone, or a rewind."""

    at_s: float
    node: str
    how: str
    state: ClusterState | None
    """As etcd really has it in this moment …"""
    since_s: float
    """… and since when its leader, mode and sync set are so."""


@dataclass(frozen=True, slots=True)
class Broke:
    """Our own code failed in a way that nobody foresaw."""

    at_s: float
    node: str
    what: str


@dataclass(frozen=True, slots=True)
class Healed:
    """From here on everything works again."""

    at_s: float
    from_s: float
    """When a pause that still stood, and its grace, are over."""
    without: str = ""
    """All but this node."""


@dataclass(frozen=True, slots=True)
class Calm:
    """The cluster is healthy, and nothing disturbs it until `until_s`."""

    at_s: float
    until_s: float


@dataclass(frozen=True, slots=True)
class Struck:
    """One thing goes wrong with a whole cluster, and lasts until then."""

    at_s: float
    until_s: float
    what: str
    within_s: float
    """How long writes may stop."""


@dataclass(frozen=True, slots=True)
class Asked:
    """A person asked for something."""

    at_s: float
    request: str
    kind: RequestKind
    whole: bool
    """Nothing is wrong, so that there is no reason to refuse it."""
    target: str = ""
    """The intended leader after a switchover: the named node, or else the one in the sync set."""


@dataclass(frozen=True, slots=True)
class Answered:
    """How a request ended, as the command that waits for it reads it."""

    at_s: float
    request: str
    ok: bool
    why: str


@dataclass(frozen=True, slots=True)
class Unanswered:
    """A request is gone, and the node that removed it recorded no outcome."""

    at_s: float
    node: str
    request: str


@dataclass(frozen=True, slots=True)
class Looked:
    """After the healing: which nodes run a primary that takes clients, and what is recorded."""

    at_s: float
    primaries: tuple[str, ...]
    served: bool
    """A client's row was acknowledged since the last look."""
    synced: bool
    """Mode sync is recorded and the standby streams from the primary."""
    followed: bool
    """Every other database node streams from the primary, also one that nobody counts on."""
    why: str
    routes: tuple[tuple[str, str | None], ...] = ()
    """Where each node, by its last view, sends who wants to write."""

    @property
    def whole(self) -> bool:
        """Nothing is left to be done."""
        return self.synced and self.followed and self.routed

    @property
    def routed(self) -> bool:
        """There is one primary, and everybody names that one."""
        named = {writes for _, writes in self.routes}
        return len(self.primaries) == 1 and named == {*self.primaries}


@dataclass(frozen=True, slots=True)
class Standing:
    """At the end: what a node has flushed."""

    at_s: float
    node: str
    holds: Rows
    state: ClusterState | None


@dataclass(frozen=True, slots=True)
class Committed:
    """A primary acknowledges a commit, in a run whose witness gets WAL."""

    at_s: float
    node: str
    row: int
    is_sync: bool
    """etcd records mode sync under this leader."""
    witness_counts: bool
    """The setting names the witness, for new sessions or for its walsender."""
    witness_named: bool
    """The setting names the witness, and the checkpointer has read that."""
    has_waited: bool
    """The checkpointer's flag is set: commits wait for somebody."""
    on_witness: bool
    on_standby: bool
    completes_standby: bool
    """The witness's log leads to this commit, from the end of a standby on this timeline if there is one."""
    is_unneeded: bool = False
    """It was written before the witness's log began, and no standby had a slot then."""


@dataclass(frozen=True, slots=True)
class TwoDisksPromised:
    """Until `until_s` the witness is well, so no commit may be on the primary alone."""

    at_s: float
    until_s: float


@dataclass(frozen=True, slots=True)
class CopiesHeld:
    """The rows of each copy that a node can reach, as it looks at them or starts a primary."""

    at_s: float
    node: str
    rows: tuple[tuple[str, Rows], ...]


@dataclass(frozen=True, slots=True)
class WitnessTrimmed:
    """The witness has deleted rows that the backups could never restore."""

    at_s: float
    rows: Rows


@dataclass(frozen=True, slots=True)
class StandbyWalChanged:
    """That job has put WAL in place, and so many records of the standby are gone."""

    at_s: float
    node: str
    lost: int


Fact = (
    StateChanged
    | StateKnown
    | Began
    | Acknowledged
    | Seen
    | BecamePrimary
    | TimelineBegan
    | Extended
    | Promised
    | Restored
    | Forgot
    | PermissionEnded
    | RanBeside
    | Killed
    | Parted
    | SentNoMore
    | Published
    | Stood
    | Discarded
    | CopyBegan
    | Broke
    | Healed
    | Calm
    | Struck
    | Asked
    | Answered
    | Unanswered
    | Looked
    | Standing
    | Committed
    | TwoDisksPromised
    | CopiesHeld
    | WitnessTrimmed
    | StandbyWalChanged
)


@dataclass
class History:
    """Everything, in the order in which it happened."""

    facts: list[Fact] = field(default_factory=list)
    story: list[tuple[float, str, str]] = field(default_factory=list)

    def add(self, fact: Fact) -> None:
        self.facts.append(fact)

    def tell(self, at_s: float, who: str, what: str) -> None:
        """A line of the story."""
        self.story.append((at_s, who, what))

    def of[F](self, kind: type[F]) -> Iterator[F]:
        """The facts of this kind, in order."""
        return (fact for fact in self.facts if isinstance(fact, kind))
