"""The kinds of findings, with one code for each.

These are never raised: `flightmode status` shows them.  They are error classes so that each has a
code, a hint, and an answer from `flightmode explain`.
"""

from typing import ClassVar

from flightmode.errors import AgentError
from flightmode.health.finding import Finding, Level


class Shortfall(AgentError):
    """The cluster is not ready for a failover."""

    code = "FM650"
    exit_status = 1
    hint = "flightmode status"
    level: ClassVar[Level] = Level.WARNING
    hurts: ClassVar[bool] = False
    blinds: ClassVar[bool] = False

    @classmethod
    def build_finding(cls, what: str, node: str | None = None, remedy: str | None = None) -> Finding:
        """Build a finding of this kind, with the description `what`."""
        return Finding(cls.code, cls.level, what, remedy or cls.hint, node, cls.hurts, cls.blinds)


# --------------------------------------------------------------------- the customers


class NoCluster(Shortfall):
    """There is no cluster yet: no node has created the database."""

    code = "FM651"
    hint = "flightmode why"
    level = Level.ALARM


class NobodyServes(Shortfall):
    """No node accepts writes."""

    code = "FM652"
    hint = "flightmode why"
    level = Level.ALARM
    hurts = True


class PrimaryLost(Shortfall):
    """The primary is silent, and no standby has taken over."""

    code = "FM653"
    hint = "flightmode failover --help"
    level = Level.ALARM
    hurts = True


class StatementsFail(Shortfall):
    """The statements or logins of a proxy's clients fail with an error that is not ordinary."""

    code = "FM682"
    hint = "flightmode explain FM682"
    level = Level.ALARM
    hurts = True


class ClientsTurnedAway(Shortfall):
    """A proxy's clients wait a long time, or are refused because there is no room."""

    code = "FM975"
    hint = "flightmode explain FM975"
    level = Level.ALARM
    hurts = True


class ProxySilent(Shortfall):
    """The proxy of an application's machine is silent, or can't reach the primary."""

    code = "FM683"
    hint = "flightmode explain FM683"
    level = Level.ALARM
    hurts = True


class SiteDown(Shortfall):
    """Your own website does not answer properly."""

    code = "FM684"
    hint = "flightmode explain FM684"
    level = Level.ALARM
    hurts = True


class WritesFail(Shortfall):
    """The primary refuses the small write that its agent tries every second."""

    code = "FM685"
    hint = "flightmode explain FM685"
    level = Level.ALARM
    hurts = True


class CustomersUnseen(Shortfall):
    """A proxy or a website is not measured, so it is unknown whether its customers are served."""

    code = "FM686"
    hint = "flightmode explain FM686"
    blinds = True


# --------------------------------------------------------------------- who could take over


class Alone(Shortfall):
    """No standby has every commit, so none takes over if the primary fails."""

    code = "FM654"
    hint = "flightmode why"
    level = Level.ALARM


class Paused(Shortfall):
    """The cluster is paused: there is no failover until the pause ends."""

    code = "FM655"
    hint = "flightmode resume"


class StandbyAstray(Shortfall):
    """A standby does not stream from the primary."""

    code = "FM656"
    hint = "flightmode why"


class StandbyBusy(Shortfall):
    """The standby that would take over is busy, and can't take over until it has finished."""

    code = "FM657"
    hint = "flightmode why"


class ReplayBehind(Shortfall):
    """The standby has a lot of WAL to replay: in a failover, writes would stop until it is done."""

    code = "FM658"
    hint = "flightmode logs --postgres"


class WitnessLacksWal(Shortfall):
    """The witness gets no WAL, or is far behind: two failures at once could lose the newest commits."""

    code = "FM692"
    hint = "flightmode explain FM692"


class CrashesGoRound(Shortfall):
    """The primary stopped repeatedly: the next stop causes a restart in place, not a failover."""

    code = "FM659"
    hint = "flightmode explain FM659"


# --------------------------------------------------------------------- etcd


class EtcdSilent(Shortfall):
    """etcd does not answer, or accepts no writes: no standby can take over until it recovers."""

    code = "FM660"
    hint = "systemctl status flightmode-etcd"
    level = Level.ALARM


class EtcdVoteMissing(Shortfall):
    """An etcd member is down: if one more fails, etcd loses its quorum and failover stops."""

    code = "FM661"
    hint = "systemctl status flightmode-etcd"
    level = Level.ALARM


# --------------------------------------------------------------------- each machine


class NodeSilent(Shortfall):
    """A node's agent is silent: the agent or its machine is down, or the machine is cut off."""

    code = "FM662"
    hint = "systemctl status flightmode-agent"


class MachineDown(Shortfall):
    """Neither a node's agent nor its etcd answers: the machine is down or cut off."""

    code = "FM669"
    hint = "flightmode explain FM669"
    level = Level.ALARM


class FenceSilent(Shortfall):
    """The fence of a node does not answer: PostgreSQL can't be started or promoted there."""

    code = "FM663"
    hint = "systemctl status flightmode-fence"


class DiskFills(Shortfall):
    """Less than a fifth of a disk is free."""

    code = "FM664"
    hint = "df -h /var/lib/flightmode"


class DiskNearlyFull(Shortfall):
    """Less than a tenth of a disk is free: writes stop when it is full."""

    code = "FM665"
    hint = "df -h /var/lib/flightmode"
    level = Level.ALARM


class FilesInaccessible(Shortfall):
    """PostgreSQL's user can't read or write a file among the data: a rewind, a copy or a backup would fail."""

    code = "FM693"
    hint = "flightmode explain FM693"


class DiskSlow(Shortfall):
    """A node's disk keeps needing over a quarter of a second for a small write, so commits may be slow."""

    code = "FM695"
    hint = "flightmode explain FM695"


class CertificateEnds(Shortfall):
    """The certificates expire soon; after that, new connections fail."""

    code = "FM666"
    hint = "flightmode certs renew"


class RestartPending(Shortfall):
    """Changed settings are waiting for a restart of PostgreSQL."""

    code = "FM667"
    hint = "flightmode config apply"


class ClocksDiffer(Shortfall):
    """The clocks of two machines differ: pauses and certificates expire at different times."""

    code = "FM668"
    hint = "timedatectl"


class TooFarApart(Shortfall):
    """The round trip between two nodes is over 150 ms: calls to etcd may not finish in time."""

    code = "FM690"
    hint = "flightmode explain FM690"


class TimingTooShort(Shortfall):
    """A setting of `[timing]` is too short for the round trip between two nodes."""

    code = "FM691"
    hint = "flightmode explain FM691"


# --------------------------------------------------------------------- the same on both


class LibraryMissing(Shortfall):
    """A database uses a library that the standby's machine does not have."""

    code = "FM670"
    hint = "flightmode logs --postgres"
    level = Level.ALARM


class ExtensionOlder(Shortfall):
    """A node has an older version of an extension than a database uses."""

    code = "FM675"
    hint = "flightmode explain FM675"


class CollationChanged(Shortfall):
    """Indexes were built with another version of a collation than this machine has."""

    code = "FM678"
    hint = "flightmode explain FM678"


class CaseRulesDiffer(Shortfall):
    """The database nodes have different C libraries, and indexes depend on upper and lower case."""

    code = "FM679"
    hint = "flightmode explain FM679"


class IndexesOutdated(Shortfall):
    """Indexes may be older than a minor release of PostgreSQL that asks for their rebuild."""

    code = "FM627"
    hint = "flightmode explain FM627"


class SettingsDiffer(Shortfall):
    """PostgreSQL's settings on the standby differ from those on the primary."""

    code = "FM671"
    hint = "flightmode config apply"


class RoomMissing(Shortfall):
    """The standby does not have enough free connections for all clients of the primary."""

    code = "FM672"
    hint = "flightmode config apply"


class ProxyCutOff(Shortfall):
    """A proxy has sessions on the primary but none on the standby, which it may not reach."""

    code = "FM673"
    hint = "flightmode provision"


class ServerLibraryMissing(Shortfall):
    """Proxies work without their library in PostgreSQL: it is missing, crashes, or is turned off."""

    code = "FM676"
    hint = "flightmode explain FM676"


# --------------------------------------------------------------------- the secrets


class ProxySharesUser(Shortfall):
    """A node's proxy runs as PostgreSQL's user, and can read the node's secrets."""

    code = "FM637"
    hint = "flightmode explain FM637"


class RenewalUnfinished(Shortfall):
    """A renewal of the secrets is running, or has stopped."""

    code = "FM639"
    hint = "flightmode secrets renew"


# --------------------------------------------------------------------- what nobody has seen


class Unseen(Shortfall):
    """Something that a failover needs was not checked within the last minute."""

    code = "FM680"
    hint = "flightmode logs"


class Warned(Shortfall):
    """A node that runs another version reports a warning."""

    code = "FM681"
    hint = "flightmode upgrade"
