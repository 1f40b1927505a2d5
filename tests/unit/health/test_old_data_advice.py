"""`status` names old data with its size, and with a command unless it goes by itself or was ahead."""

from flightmode.health.old_data_advice import advise_on_old_data
from flightmode.model.monitoring.status import Status, StatusNode
from flightmode.model.postgres.replaced_dir import ReplacedDir


def test_only_a_directory_that_waits_for_a_person_gets_the_command() -> None:
    dirs = (ReplacedDir("/a b/d.old-1", 2 * 10**9), ReplacedDir("/d.old-2", 1, 9e5), ReplacedDir("/d.old-3-t1-ahead"))
    stays, expires, ahead = advise_on_old_data(Status(nodes=(StatusNode("fra", old_data=dirs),)))
    assert "2.00 GB" in stays
    assert stays.endswith("rm -r '/a b/d.old-1'")
    assert "rm -r" not in expires + ahead
