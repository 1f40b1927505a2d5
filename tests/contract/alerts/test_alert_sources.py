"""Alerts that come from the backups' report."""

from flightmode.health.reported_facts import BackupPace
from flightmode.model.backups.backup_archive import BackupReport
from tests.contract.alerting_setup import Bed, bed, no_waiting

__all__ = ["bed", "no_waiting"]


async def test_a_backup_with_damaged_pages_rings_the_phone_at_once(bed: Bed) -> None:
    bed.cluster.backups = BackupReport("ams", bed.cluster.wall, damaged="20261226-192458F")
    await bed.alerting(pace=BackupPace()).work(bed.cluster.scene())
    (message,) = bed.phone.messages
    assert "the database has damaged pages, so backup 20261226-192458F" in message["message"]
    assert "Run: flightmode explain FM977" in message["message"]
    assert "To acknowledge" in message["message"], "only an alarm asks for that"
