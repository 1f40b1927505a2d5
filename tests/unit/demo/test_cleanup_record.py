"""A lab's run gets a number that nothing else uses."""

from pathlib import Path

import pytest

from flightmode.demo.lab import cleanup_record
from flightmode.demo.lab.cleanup_record import PARENT, LabRunRecord


def test_a_directory_that_outlived_its_record_keeps_its_number(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(PARENT, str(tmp_path))
    monkeypatch.setattr(cleanup_record, "records_dir", lambda: tmp_path / "records")
    before_reboot = LabRunRecord.claim_free_number("loopback", 0)
    before_reboot.path.unlink()
    assert (before_reboot.number, LabRunRecord.claim_free_number("loopback", 0).number) == (0, 1)
