"""Errors of the local PostgreSQL, FM2xx."""

from flightmode.errors.base import FlightmodeError


class PostgresError(FlightmodeError):
    """A problem with the local PostgreSQL."""

    code = "FM200"
    exit_status = 75
    hint = "flightmode logs --postgres"


class PostgresCommandFailed(PostgresError):
    """A PostgreSQL program (initdb, pg_basebackup, pg_rewind, …) failed."""

    code = "FM201"
    hint = "flightmode logs --postgres"


class DataUnreadable(PostgresError):
    """The directory is not a PostgreSQL data directory, or its control file can't be read."""

    code = "FM202"
    exit_status = 74
    hint = "flightmode check"


class DiskSilent(DataUnreadable):
    """The disk with PostgreSQL's files did not answer in time. The agent tries again."""

    code = "FM208"
    retry = True
    hint = "flightmode logs"


class DataDirNotEmpty(PostgresError):
    """The directory for the new database is not empty."""

    code = "FM203"
    exit_status = 73
    hint = "flightmode init --help"


class DataDirModeUnsafe(PostgresError):
    """Other users can access the data directory, so PostgreSQL would refuse to start."""

    code = "FM204"
    exit_status = 77
    hint = "flightmode check"


class PostgresPortTaken(PostgresError):
    """Another program uses PostgreSQL's port."""

    code = "FM205"
    hint = "ss -ltnp"


class SettingsRefused(PostgresError):
    """PostgreSQL rejects a setting and would not start with it. The old settings still apply."""

    code = "FM206"
    exit_status = 78
    hint = "flightmode config apply"


class AgentOutdated(PostgresError):
    """PostgreSQL has its new settings. Other changes in flightmode.toml need a restart of the
    agent.
    """

    code = "FM207"
    retry = True
    hint = "systemctl restart flightmode-agent"


class ServerSilent(PostgresError):
    """PostgreSQL seems to be running, but did not answer in time."""

    code = "FM210"
    retry = True


class ServerConnectTimeout(ServerSilent):
    """PostgreSQL seems to be running, but did not accept a new connection in time."""

    code = "FM215"


class ServerRefusedConnection(PostgresError):
    """PostgreSQL refused the connection: it is starting, stopping, or has no connection left."""

    code = "FM211"
    retry = True

    def __init__(self, message: str, *, sqlstate: str = "") -> None:
        """`sqlstate`: PostgreSQL's reason, as far as it is known."""
        super().__init__(message)
        self.sqlstate = sqlstate


class SyncNamesUnproven(PostgresError):
    """A setting was written, but it is not certain that PostgreSQL uses it."""

    code = "FM212"
    retry = True


class SourceNotReady(PostgresError):
    """The source node for a copy or a rewind is not ready."""

    code = "FM213"
    retry = True


class NoRoomForCopy(PostgresError):
    """The disk lacks the space for a copy of the other node's data next to the old data."""

    code = "FM214"
    retry = True
    hint = "du -sh /var/lib/flightmode/postgres*"


class NotAdoptable(PostgresError):
    """An existing data directory can't be adopted safely as it is. The message says why."""

    code = "FM220"
    exit_status = 65
    hint = "flightmode init --help"
