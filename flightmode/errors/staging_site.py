"""Errors of `flightmode deploy --staging`."""

from flightmode.errors.provision import ProvisionError


class StagingCopyUnusable(ProvisionError):
    """There is no staging copy, or the staging site can't log in to it. Nothing was deployed."""

    code = "FM863"
    exit_status = 69
    hint = "flightmode staging up --help"


class StagingSiteUnreachable(ProvisionError):
    """The staging site runs, but an entry does not lead to it, or does not ask for its password."""

    code = "FM864"
    exit_status = 69
    hint = "flightmode provision"
