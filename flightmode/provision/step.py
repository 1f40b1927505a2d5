"""The steps and plans of `provision`, as values."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum

from flightmode.provision.desired.desired_state import DesiredFile, HostRole

RUN_AGAIN = "; run the command again to continue"
"""Ends the message of a failed step.  A drill omits it, because it starts from the beginning."""
LOSES_ENTRY = "remove the web entry, and the proxy of a node, in the end"


class AppWork(StrEnum):
    """What is left to do for a host's application after all steps, as a preview says it."""

    NOTHING = ""
    RELEASE = "give the application the other machines' release, if they have one"
    RESTART = "restart the application with its settings, one host after the other"
    REMOVE = "stop and remove the application, in the end"


@dataclass(frozen=True, slots=True)
class ProvisionStep:
    """One thing to do on a host; doing it twice does no harm."""

    title: str
    command: str = ""
    """A shell command; empty for a step that writes `files` or brings the release."""
    stdin: bytes = b""
    """The command's input, for secrets: everybody on the host can see its arguments."""
    files: tuple[DesiredFile, ...] = ()
    """Files that are put in place together, or not at all."""
    release: bool = False
    in_turn: bool = False
    """Whether, on a serving cluster, it waits until the previous host is back.  Two etcd members
    that restart together leave no quorum.
    Agents that do so renew nothing, and tell no proxy the leader."""
    meets: bool = False
    """Whether it ends only when enough other hosts have got as far, as etcd needs a quorum."""
    needs_all_nodes: bool = False
    """Whether it may hand data over to other nodes.  `node replace` takes it after the new node has started."""
    last: bool = False
    """Whether it begins only when nothing else is left to do on any host."""
    reboots: bool = False
    """Whether the host reboots soon after it."""
    tells: bool = False
    """Whether its output is shown to the operator."""
    debian: bool = False
    """Whether it installs Debian packages, whose duration is not up to us."""
    standbys_first: bool = False
    """Whether, on a serving cluster, the primary takes it only after the other nodes."""
    before_turns: bool = False
    """Whether, in a rolling change, all hosts take it before the first one's turn.  It must disturb nothing."""
    waits: bool = False
    """Whether it may exit with `NOT_YET`.  It is then retried, and its message is shown."""
    lasts: bool = False
    """Whether it copies data, and so may take any time."""
    writes: bool = True
    """Whether its command may change a file.  The flush after it also waits for PostgreSQL's unwritten pages."""
    case: str = ""
    """The `ErrorCase` by which a caller knows its progress and its failure."""
    starts: str = ""
    """The stopped unit that it starts."""
    restarts: str = ""
    """The unit that it restarts plainly, without a handover."""


@dataclass(frozen=True, slots=True)
class HostPlan:
    """Everything to do on one host."""

    name: str
    unfit: tuple[str, ...]
    """Why nothing may be done here; then there are no steps."""
    steps: tuple[ProvisionStep, ...]
    done: int = 0
    """How many of its steps were done before these."""
    of: int = 0
    """The total number of steps, with those before and after.  0 means that these are all."""
    has_database: bool = False
    """Whether the host already had a database of this cluster when it was inspected."""
    loses_entry: bool = False
    """Whether it has a web entry that flightmode.toml no longer names.  That is removed after all
    other steps of all hosts, because the nodes must first take its address out of DNS."""
    app: AppWork = AppWork.NOTHING
    """`parts/app/deploy/provision/app_update.py` does this.  An upgrade leaves it undone."""
    firewall: str = ""
    """Words about a firewall there that is not ours, for an error.  Empty if it has none."""
    cautions: tuple[str, ...] = ()
    """What the operator should change, though the run goes on.  Each sentence continues after the name."""
    role: HostRole | None = field(default=None, compare=False)
    """Decides whose binaries the host may get.  A plan that installs a release must have it."""

    def find_start(self, unit: str) -> int | None:
        """Return the index of the step that starts this unit."""
        return next((at for at, step in enumerate(self.steps) if step.starts == unit), None)

    @property
    def step_titles(self) -> list[str]:
        """What would be done, for a preview."""
        return [*(step.title for step in self.steps), *self.final_step_titles]

    @property
    def final_step_titles(self) -> list[str]:
        """What would be done after the steps of all hosts."""
        # Until the first deploy, a machine that has everything must have nothing to do.
        app = "" if self.app is AppWork.RELEASE and not self.steps else self.app.value
        return [each for each in (app, LOSES_ENTRY if self.loses_entry else "") if each]


def list_cautions(plans: Iterable[HostPlan]) -> list[str]:
    """Return the plans' cautions as whole sentences."""
    return [f"{plan.name} {words}" for plan in plans for words in plan.cautions]
