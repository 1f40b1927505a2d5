"""Errors of `flightmode upgrade --postgres`, FM853 and up."""

from flightmode.errors.provision import ProvisionError


class MajorRefused(ProvisionError):
    """Something prevents the upgrade of PostgreSQL. The cluster runs as before."""

    code = "FM853"
    exit_status = 78
    hint = "flightmode upgrade --help"


class MajorRehearsalFailed(ProvisionError):
    """The upgrade of PostgreSQL failed on a copy from the backups. The cluster runs as before."""

    code = "FM854"
    exit_status = 1
    hint = "flightmode upgrade --help"


class MajorGivenUp(ProvisionError):
    """The cluster aborted the upgrade of PostgreSQL. The old version has every commit."""

    code = "FM855"
    exit_status = 75
    retry = True
    hint = "flightmode why"


class MajorUnfinished(ProvisionError):
    """The end of the upgrade of PostgreSQL was not seen. Run the command again to continue."""

    code = "FM856"
    exit_status = 75
    retry = True
    hint = "flightmode status"
