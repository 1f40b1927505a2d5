"""The finding about unsigned orders, while some nodes run a release that can't report it."""

from pathlib import Path

from flightmode.errors import FileMissing, FileUnsafe
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import UnsignedOrdersAccepted
from flightmode.health.secret_checks import build_unsigned_finding
from flightmode.model.monitoring.status import Status
from flightmode.pki.signing_keys import read_order_keys


def is_reported_unsigned(status: Status) -> bool:
    """Whether the nodes themselves say that they obey unsigned orders."""
    return any(each.code == UnsignedOrdersAccepted.code for each in status.findings or ())


def list_upgrade_findings(home: Path, status: Status) -> list[Finding]:
    """Return the finding if the cluster's directory `home` shows it, and `status` does not."""
    try:
        keys = read_order_keys(home / "secrets")
    except FileMissing, FileUnsafe, OSError:
        # `status` also works with only a certificate.  It then names the processes of older releases.
        return []
    is_open = bool(keys.keys) and keys.accepts_unsigned and not is_reported_unsigned(status)
    return [build_unsigned_finding("the database nodes")] if is_open else []
