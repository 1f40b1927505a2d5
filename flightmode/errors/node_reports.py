"""The problems and warnings that a node reports about itself, by code.

These are never raised: a decision carries one as text, `FM602: …`, and the node publishes it. They
are classes so that they have a place in the tree of errors, a hint, and an answer from
`flightmode explain`.
"""

from flightmode.errors.agent import AgentError


class NodeProblem(AgentError):
    """A problem that needs a person. Never raised: a node reports it in `flightmode status`."""


class PostgresSilent(NodeProblem):
    """PostgreSQL runs here but does not answer. The fence stops it if it may no longer lead."""

    code = "FM601"
    hint = "flightmode logs --postgres"


class DataGone(NodeProblem):
    """This node is the leader, but its data directory is gone."""

    code = "FM602"
    hint = "flightmode failover --help"


class PromotionStuck(NodeProblem):
    """The promotion is taking too long, and no other node can take over."""

    code = "FM603"
    hint = "flightmode logs --postgres"


class PausedDown(NodeProblem):
    """PostgreSQL is down on this node. It is not started, because the cluster is paused."""

    code = "FM604"
    hint = "flightmode resume"


class DataDirUnreadable(NodeProblem):
    """The data directory can't be read."""

    code = "FM605"
    hint = "flightmode check"


class DataForeign(NodeProblem):
    """The data directory belongs to another cluster."""

    code = "FM606"
    hint = "flightmode reinit --help"


class DataOfOtherVersion(NodeProblem):
    """The data directory belongs to another major version of PostgreSQL."""

    code = "FM607"
    hint = "flightmode reinit --help"


class DataUnfinished(NodeProblem):
    """A copy or a rewind of the data started on this node, but did not finish."""

    code = "FM608"
    hint = "flightmode why"


class PausedPrimary(NodeProblem):
    """A primary runs here although another node leads. The pause keeps it from being stopped."""

    code = "FM609"
    hint = "flightmode resume"


class LeaderUnready(NodeProblem):
    """This node can't follow the leader, although the leader is up."""

    code = "FM610"
    hint = "flightmode why"


class DataWithoutCluster(NodeProblem):
    """etcd holds no cluster, but nodes have data. No new cluster is created over that data."""

    code = "FM611"
    hint = "flightmode why"


class PostgresStartFailed(NodeProblem):
    """PostgreSQL did not start. Its log has the reason."""

    code = "FM612"
    hint = "flightmode logs --postgres"


class LeaderNotInConfig(NodeProblem):
    """This node's flightmode.toml is out of date: it does not list the leader."""

    code = "FM613"
    hint = "flightmode provision"


class DuplicateNodeName(NodeProblem):
    """Two machines have this node's name. The leader keeps running; the duplicate stays idle."""

    code = "FM614"
    hint = "flightmode node replace --help"


class UpgradeStranded(NodeProblem):
    """pg_upgrade failed on the primary, and the standby with the old version's data is lost."""

    code = "FM615"
    hint = "flightmode why"


class SyncNamesOverridden(NodeProblem):
    """Another setting of synchronous_standby_names overrides Flightmode's, so no standby can take
    over.
    """

    code = "FM631"
    hint = (
        "runuser -u postgres -- psql -h /run/flightmode/postgres -d options=-csearch_path= "
        "-c 'ALTER SYSTEM RESET synchronous_standby_names' -c 'SELECT pg_reload_conf()'"
    )


class StateSuperseded(NodeProblem):
    """etcd holds an old state, for example from a backup. All nodes ignore it."""

    code = "FM632"
    hint = "flightmode why"


class StandbyWasAhead(NodeProblem):
    """The cluster may lack acknowledged commits, because a primary's disk has lost them. This node keeps them."""

    code = "FM633"
    hint = "flightmode explain FM633"


class LeaderLacksWal(NodeProblem):
    """The leader waits for a copy that has, or may have, commits which the leader lacks."""

    code = "FM634"
    hint = "flightmode explain FM634"


class RuleBroken(NodeProblem):
    """A decision broke a safety rule and was not carried out. Please report it with the journal."""

    code = "FM698"
    hint = "flightmode why"


class InternalBug(NodeProblem):
    """This should never happen: a bug in Flightmode. Please report it with the journal."""

    code = "FM699"
    hint = "flightmode logs"


# --------------------------------------------------------------------- warnings


class NodeWarning(AgentError):
    """A warning that needs no immediate action. Never raised: a node reports it about itself."""


class CommitsLowered(NodeWarning):
    """`synchronous_commit` is lowered: commits can be acknowledged before a standby has them."""

    code = "FM641"
    hint = "runuser -u postgres -- psql -h /run/flightmode/postgres -d options=-csearch_path= -c '\\drds'"


class UnsafeSettingChanged(NodeWarning):
    """Somebody has changed a setting that safety depends on."""

    code = "FM642"
    hint = "flightmode config apply"


class LocaleUnfit(NodeWarning):
    """A database can't be opened on this machine, or this machine sorts text differently."""

    code = "FM643"
    hint = "flightmode explain FM643"


class ProbeFails(NodeWarning):
    """PostgreSQL does not accept a new connection, or a small write, in time."""

    code = "FM644"
    hint = "flightmode logs --postgres"


class HeartbeatsMissing(NodeWarning):
    """A node does not receive the primary's heartbeats, so a failover or an etcd outage is more
    disruptive.
    """

    code = "FM645"
    hint = "flightmode provision"


class SettingReverted(NodeWarning):
    """A setting was removed: ALTER SYSTEM had changed one that Flightmode controls, or its line was damaged."""

    code = "FM646"
    hint = "flightmode config --help"


class StoreHalfFull(NodeWarning):
    """An etcd member has used half of its quota. Once it is full, no standby can take over."""

    code = "FM647"
    hint = "systemctl status flightmode-etcd"


class SlotsLost(NodeWarning):
    """A logical replication slot did not survive a change of leader. Its consumer gets an error."""

    code = "FM648"
    hint = "flightmode logs --postgres"
