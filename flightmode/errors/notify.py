"""Errors of notifications, and the codes of alerts."""

from flightmode.errors.base import FlightmodeError


class NotifyError(FlightmodeError):
    """A message did not reach a person."""

    code = "FM960"
    exit_status = 69
    hint = "flightmode people test"


class AddressWrong(NotifyError):
    """A person's address can't be used: it has a typo, or lacks a token."""

    code = "FM961"
    exit_status = 78
    hint = "flightmode people --help"


class NotDelivered(NotifyError):
    """The provider did not accept the message: it refused, timed out, or was unreachable."""

    code = "FM962"
    retry = True

    def __init__(
        self,
        message: str,
        *,
        wait_s: float = 0.0,
        refused: bool = False,
        daily: bool = False,
        status: int = 0,
        hint: str | None = None,
    ) -> None:
        super().__init__(message, hint=hint)
        self.wait_s = wait_s
        """How long the provider asks us to wait."""
        self.refused = refused
        """The provider has answered, and would refuse it again: as with a wrong token or chat."""
        self.daily = daily
        """The provider takes no more messages today."""
        self.status = status
        """The HTTP status of the provider's answer, or 0."""


class AlertOnly(NotifyError):
    """A condition that only alerts report. It is never raised as an error."""

    code = "FM966"
    exit_status = 1
    hint = "flightmode alerts"


class ReachTested(AlertOnly):
    """A test alarm. You only have to acknowledge it."""

    code = "FM967"
    hint = "flightmode people test"


class FailoverWorked(AlertOnly):
    """Another node took over, and your customers waited for a moment."""

    code = "FM968"
    hint = "flightmode why"


class UpgradeGivenUp(AlertOnly):
    """A major upgrade was aborted. The cluster keeps its old version, with every commit."""

    code = "FM616"
    hint = "flightmode status"


class AgentsSilent(AlertOnly):
    """No agent answers on any node, so the state of the cluster is unknown."""

    code = "FM969"
    hint = "systemctl status flightmode-agent"


class BackupsNotSetUp(AlertOnly):
    """The cluster makes no backups, and flightmode.toml does not say that it needs none."""

    code = "FM965"
    hint = "flightmode explain FM965"


class BackupsLate(AlertOnly):
    """Your customers' newest changes can't be restored: they are not backed up yet."""

    code = "FM970"
    hint = "flightmode backup list"


class BackupsUnsound(AlertOnly):
    """A standby could not restore the backups, or has not tried for too long."""

    code = "FM971"
    hint = "flightmode backup rehearse"


class SecondStorageStale(AlertOnly):
    """The second storage of the backups lacks what the first has."""

    code = "FM920"
    hint = "flightmode backup list"


class StewardSilent(AlertOnly):
    """A node's steward is silent: that node can't make backups or send alerts."""

    code = "FM972"
    hint = "systemctl status flightmode-steward"


class DiskFillsSoon(AlertOnly):
    """At the current rate, a disk will be nearly full within a week, or full before you land."""

    code = "FM973"
    hint = "flightmode explain disk-filling-up"


class RestoreRoomEnds(AlertOnly):
    """The data is outgrowing a disk: a rehearsal or a restore will not fit beside it."""

    code = "FM992"
    hint = "flightmode explain FM992"


class SiteExpires(AlertOnly):
    """Your site's domain, or the certificate of one of your `[websites]`, expires soon."""

    code = "FM993"
    hint = "flightmode explain certificates-and-domains"


class TokenExpires(AlertOnly):
    """The key of a backup storage, or a token for alerts, expires soon."""

    code = "FM994"
    hint = "flightmode explain tokens"


class ServiceSilent(AlertOnly):
    """A service in `[dependencies]` does not answer."""

    code = "FM974"
    hint = "flightmode preflight"


class HeartbeatLost(AlertOnly):
    """The outside service does not accept the heartbeat, so it can't tell you of a total outage."""

    code = "FM964"
    hint = "flightmode explain FM964"


class PersonUnreached(AlertOnly):
    """Messages to a person fail, or they don't answer the monthly test. They may miss the next alarm."""

    code = "FM976"
    hint = "flightmode people test"


class ButtonBroken(AlertOnly):
    """A person gets alarms, but the service refuses the answers of their button."""

    code = "FM963"
    hint = "flightmode explain FM963"


class PagesDamaged(NotifyError):
    """The newest backup found damaged pages in the database, so no older backup expires."""

    code = "FM977"
    exit_status = 1
    hint = "flightmode explain FM977"


class BackupsDamaged(AlertOnly):
    """Stored WAL or a backup is missing, unreadable or another cluster's."""

    code = "FM978"
    hint = "flightmode explain FM978"


class FirstAidGiven(AlertOnly):
    """First aid has cancelled a statement, ended a session, or vacuumed the oldest tables."""

    code = "FM989"
    hint = "flightmode explain FM989"


class FirstAidFailed(NotifyError):
    """First aid did not help, or can't help. A person must remove the cause."""

    code = "FM990"
    exit_status = 1
    hint = "flightmode explain FM990"


class FirstAidUnknown(NotifyError):
    """The primary's steward has not reported what first aid would do, or what it has done."""

    code = "FM991"
    retry = True
    hint = "flightmode status"
