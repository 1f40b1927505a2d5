"""Errors of provisioning, FM8xx."""

from flightmode.errors.base import FlightmodeError


class ProvisionError(FlightmodeError):
    """A problem while setting up the hosts in flightmode.toml."""

    code = "FM800"
    exit_status = 69
    hint = "flightmode provision --plan"


class HostUnreachable(ProvisionError):
    """A host does not answer, or the connection broke. The last step may or may not be done."""

    code = "FM801"
    retry = True
    hint = "flightmode provision"


class HostRefused(ProvisionError):
    """A host answers, but refuses the login or the request."""

    code = "FM802"
    exit_status = 77
    hint = "flightmode provision --plan"


class HostKeyChanged(ProvisionError):
    """A host's SSH key has changed: it is another machine, or the connection is intercepted."""

    code = "FM803"
    exit_status = 77
    hint = "flightmode provision --help"


class HostUnfit(ProvisionError):
    """A host is unsuitable: wrong OS release, too little space, an unsuitable disk, or a
    conflicting program.
    """

    code = "FM804"
    exit_status = 78
    hint = "flightmode provision --plan"


class ClusterTooOld(ProvisionError):
    """The cluster is older than 0.3.0, or has not finished its upgrade to that version. Nothing was changed."""

    code = "FM808"
    exit_status = 78
    hint = "flightmode explain FM808"


class StepFailed(ProvisionError):
    """A step failed on a host. The earlier steps are done; run the command again to continue."""

    code = "FM805"
    exit_status = 75
    retry = True
    hint = "flightmode provision"


class WheelRefused(ProvisionError):
    """A download for the hosts has the wrong hash, or belongs to another build of Flightmode. No host got it."""

    code = "FM862"
    exit_status = 65
    hint = "pip config list"


class BundleMissing(ProvisionError):
    """The files that `flightmode init` created are not next to flightmode.toml."""

    code = "FM806"
    exit_status = 66
    hint = "flightmode init --help"


class KeyUnusable(ProvisionError):
    """The private key in `provision.ssh_key` can't be read: it is damaged, missing, or locked."""

    code = "FM807"
    exit_status = 78
    hint = "flightmode provision --help"


class SudoRefused(HostRefused):
    """The SSH user is not root, and can't use sudo without a password."""

    code = "FM835"
