"""The order and the report, in a directory where SQL's superuser can write."""

import asyncio
import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent.wal_order_keeper import WalOrderKeeper
from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport
from flightmode.model.cluster.view import JobKind, RunningAgentJob
from flightmode.model.wal.lsn import Lsn
from flightmode.witness_wal.order_files import WalSenderFiles, WitnessAddress
from tests.unit.decide import views

ORDER = WalSendOrder(3, "wit", Lsn(1 << 24), is_awaited=True)
REPORT = '{"problem": null, "begin": 16, "older_logs": 1}'


def open_files(run_dir: Path) -> WalSenderFiles:
    address = WitnessAddress("10.0.0.3", 8010, "flightmode_wit")
    return WalSenderFiles(run_dir / "order", run_dir / "report", {"wit": address})


async def test_the_order_is_written_only_when_the_file_differs(tmp_path: Path) -> None:
    order, other = tmp_path / "order", tmp_path / "other"
    other.write_text("kept")
    order.symlink_to(other)
    await open_files(tmp_path).set_order(ORDER)
    assert other.read_text() == "kept"
    assert json.loads(order.read_text()) == {
        **{"term": 3, "host": "10.0.0.3", "port": 8010, "application_name": "flightmode_wit"},
        **{"keep_from": 1 << 24, "is_awaited": True},
    }
    inode = order.stat().st_ino
    await open_files(tmp_path).set_order(ORDER)
    assert order.stat().st_ino == inode
    await open_files(tmp_path).set_order(None)
    assert not order.exists()


@pytest.mark.parametrize(
    ("text", "report"),
    [
        (REPORT, WalSendReport(None, Lsn(16), 1)),
        (REPORT.replace("null", '"a\\u001b"'), WalSendReport("a\\x1b", Lsn(16), 1)),
        (REPORT.replace("16", "-1"), None),
        (REPORT.replace("16", '"16"'), None),
        ("[" * 100_000, None),
        ("", None),
    ],
    ids=range(6),
)
async def test_only_a_well_formed_report_is_read(tmp_path: Path, text: str, report: WalSendReport | None) -> None:
    (tmp_path / "report").write_text(text)
    assert await open_files(tmp_path).read_report() == report


async def test_a_link_or_a_pipe_is_no_report(tmp_path: Path) -> None:
    (tmp_path / "other").write_text(REPORT)
    (tmp_path / "report").symlink_to(tmp_path / "other")
    assert await open_files(tmp_path).read_report() is None
    (tmp_path / "report").unlink()
    os.mkfifo(tmp_path / "report")
    assert await open_files(tmp_path).read_report() is None


class RecordingSender:
    def __init__(self) -> None:
        self.orders: asyncio.Queue[WalSendOrder | None] = asyncio.Queue()

    async def set_order(self, order: WalSendOrder | None) -> None:
        self.orders.put_nowait(order)
        raise OSError("No space left on device")

    async def read_report(self) -> None:
        return None


async def test_a_new_agent_keeps_the_order_and_a_stop_withdraws_it() -> None:
    sender = RecordingSender()
    keeper = WalOrderKeeper(sender)
    keeper.follow_view(views.leader(store=views.store(None, reachable=False)))
    running = asyncio.create_task(keeper.run())
    await asyncio.sleep(0)
    assert sender.orders.empty()
    stopping = views.leader(job=RunningAgentJob(JobKind.STOP, 3, views.NOW_S))
    keeper.follow_view(stopping)
    assert await sender.orders.get() is not None
    assert keeper.report is not None
    assert "No space left" in str(keeper.report.problem)
    keeper.withdraw_order()
    keeper.follow_view(stopping)
    assert await sender.orders.get() is None
    keeper.follow_view(replace(stopping, job=None))
    assert await sender.orders.get() is not None
    running.cancel()
