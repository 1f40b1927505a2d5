"""Errors of a major upgrade on one node, and of restores across one."""

from flightmode.errors.backup import ArchiveError
from flightmode.errors.postgres import PostgresError


class UpgradeBlocked(PostgresError):
    """Something prevents the major upgrade. The message names it, and says what to do."""

    code = "FM221"
    exit_status = 65
    hint = "flightmode upgrade --help"


class UpgradeFailed(PostgresError):
    """A step of the major upgrade has failed on this node. The message has the reason."""

    code = "FM222"


class BeforeUpgrade(ArchiveError):
    """The moment or the backup belongs to another major version, and this command can't use it."""

    code = "FM915"
    exit_status = 65
    hint = "flightmode restore --help"


class StandbyDiffers(PostgresError):
    """The standby's files are not those of the upgraded primary, so it can't link them."""

    code = "FM223"
