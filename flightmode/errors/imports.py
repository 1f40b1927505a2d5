"""Errors of `flightmode import` and `flightmode export`, FM57x."""

from flightmode.errors.cli_and_api import InterfaceError


class SourceUnreachable(InterfaceError):
    """The primary can't connect to the server that you import from, or has lost the connection."""

    code = "FM570"
    exit_status = 69
    retry = True
    hint = "flightmode import --help"


class ImportRefused(InterfaceError):
    """The checks of an import have found an obstacle. Nothing was changed on either server."""

    code = "FM571"
    exit_status = 1
    hint = "flightmode import --help"


class ImportFailed(InterfaceError):
    """A step of an import has failed. An unfinished copy never has your database's name."""

    code = "FM572"
    exit_status = 74
    hint = "flightmode import --status"


class CopyDiffers(InterfaceError):
    """The copy could not be verified against its source. Don't switch your application to it."""

    code = "FM573"
    exit_status = 1
    retry = True
    hint = "flightmode import --status"


class ImportOpen(InterfaceError):
    """Another import is running, or an earlier import into this database is not finished."""

    code = "FM574"
    exit_status = 75
    retry = True
    hint = "flightmode import --status"


class NotFollowing(InterfaceError):
    """No import follows a source, or the import can't keep up with its source any more."""

    code = "FM575"
    exit_status = 1
    hint = "flightmode import --status"


class SourceNotCleaned(InterfaceError):
    """The import's replication slot may still be on the source, where it fills the disk."""

    code = "FM576"
    exit_status = 69
    retry = True
    hint = "flightmode import --abort"


class ExportFailed(InterfaceError):
    """The dump could not be made or written. No file was created or changed."""

    code = "FM577"
    exit_status = 74
    hint = "flightmode export --help"
