"""Errors of backups: the repository, and point-in-time restores."""

from flightmode.errors.base import FlightmodeError

# --------------------------------------------------------------------- FM9xx backups


class ArchiveError(FlightmodeError):
    """A problem with the backups, or with their storage."""

    code = "FM900"
    exit_status = 74
    hint = "flightmode backup list"


class ArchiveUnreachable(ArchiveError):
    """The backup storage does not answer, or answers too slowly."""

    code = "FM901"
    exit_status = 69
    retry = True


class ArchiveRefused(ArchiveError):
    """The storage refuses a request, or the passphrase or a certificate does not work."""

    code = "FM902"
    exit_status = 77
    hint = "flightmode check"


class ArchiveTaken(ArchiveError):
    """The repository holds the backups of another cluster with the same name."""

    code = "FM903"
    exit_status = 73
    hint = "flightmode check"


class BackupCutShort(ArchiveError):
    """The backup was interrupted, for example by a failover. A new backup is needed."""

    code = "FM904"
    exit_status = 75
    retry = True


class MomentUnclear(ArchiveError):
    """The given time is ambiguous or invalid."""

    code = "FM905"
    exit_status = 64
    hint = "flightmode restore --help"


class MomentUnreachable(ArchiveError):
    """That moment can't be restored: it is too early or too late, or WAL is missing or damaged."""

    code = "FM906"
    exit_status = 66


class NoBackups(ArchiveError):
    """flightmode.toml has no [backup] section that says where backups are kept."""

    code = "FM907"
    exit_status = 78
    hint = "flightmode check"


class StoredFileDiffers(ArchiveError):
    """The repository has a file of that name with other content."""

    code = "FM908"


class StoredFileDamaged(ArchiveError):
    """A file in the first backup storage is damaged or missing, so the second storage can't get it."""

    code = "FM919"
    hint = "flightmode backup rehearse"


class ClusterUnclear(ArchiveError):
    """The storages have, or may have, backups of several clusters with this name. Say which one to restore."""

    code = "FM909"
    exit_status = 64
    hint = "flightmode provision --help"


class NoSuchTransaction(ArchiveError):
    """No transaction with that ID is part of today's data, or its WAL can't be read."""

    code = "FM910"
    exit_status = 66
    hint = "flightmode changes"


class UndoRefused(ArchiveError):
    """The transaction can't be undone exactly. Nothing was changed."""

    code = "FM911"
    exit_status = 65
    hint = "flightmode restore --help"


class UndoBlocked(ArchiveError):
    """Another session keeps a table locked that the undo must change. Nothing was changed."""

    code = "FM912"
    exit_status = 75
    retry = True
    hint = "flightmode undo --help"


class ChangesIncomplete(ArchiveError):
    """A part of the WAL can't be read, so the list of changes may lack transactions."""

    code = "FM913"


class FailedAfterRestore(ArchiveError):
    """A restore or an undo has changed the data, or may have, and then something failed. Do not just repeat it."""

    code = "FM917"
    hint = "flightmode status"


class WitnessWalUnavailable(ArchiveError):
    """The witness's copy of the WAL can't be fetched, or does not fit the data."""

    code = "FM916"
    exit_status = 69
    hint = "flightmode status"
