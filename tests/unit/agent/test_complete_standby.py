"""The job that completes a standby keeps the standby's bytes, and believes only the replay position."""

import asyncio
import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent import other_copies
from flightmode.agent.complete_standby import CompletionJob
from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.cli.commands import failover
from flightmode.errors import ArchiveError, RequestRefused, StandbyIncomplete, WitnessWalUnavailable
from flightmode.errors.base import ErrorCase, LossPreview
from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.backups.witness_wal import FetchedWal, FetchedWalEnd, ListedLog, StandbyWal
from flightmode.model.cluster.action import CompleteStandby
from flightmode.model.cluster.cluster_state import StandbyCompletion
from flightmode.model.wal.copy_survey import CopySurvey
from flightmode.model.wal.longest_history import (
    Base,
    Copy,
    Piece,
    SilentCopy,
    WalRange,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.postgres.wal import add_to_standby

SIZE = 1 << 20
NAME = WalSegment(1, 1).file_name(SIZE)
STANDBY = StandbyWal("7", TimelineHistory(1), Lsn(SIZE + 8), TimelineHistory(1))
END = Lsn(SIZE + 16)
OWN = b"a" * 8 + b"r" * (SIZE - 8)


async def complete(
    room: Path,
    monkeypatch: pytest.MonkeyPatch,
    offered: bytes,
    reached: Lsn,
    *,
    drops: bool = False,
    fetcher: object = None,
) -> StandbyCompletion:
    async def fetch(_source: object, _secrets: object, into: Path, _begin: Lsn) -> FetchedWal:
        await asyncio.to_thread(into.mkdir)
        (into / NAME).write_bytes(offered.ljust(SIZE, b"\0"))
        return FetchedWal("7", 1, 1, SIZE, Lsn(SIZE), END)

    (room / "data/pg_wal").mkdir(parents=True)
    (room / "data/pg_wal" / NAME).write_bytes(OWN)
    monkeypatch.setattr(other_copies, "fetch_wal", fetcher or fetch)
    monkeypatch.setattr(other_copies, "read_wal_end", AsyncMock(return_value=FetchedWalEnd(END, None)))
    replays = [STANDBY, STANDBY, replace(STANDBY, end=reached)]
    monkeypatch.setattr(add_to_standby, "await_replay", AsyncMock(side_effect=replays))
    config = Mock(data_dir=room / "data", uid=os.getuid(), gid=os.getgid())
    monkeypatch.setattr(add_to_standby, "read_segment_bytes", AsyncMock(return_value=SIZE))
    copies = WitnessAndStorages(lambda: config, ["wit"], room, {}, 0.0)
    return await CompletionJob(CompleteStandby(1, "ams", drops_commits=drops), copies, Mock(), Mock()).run()


async def test_only_the_bytes_of_the_log_are_added(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert await complete(tmp_path, monkeypatch, b"a" * 8 + b"b" * 8, END) == StandbyCompletion(
        END, None, 8, sources=("the witness",)
    )
    assert (tmp_path / "data/pg_wal" / NAME).read_bytes() == b"a" * 8 + b"b" * 8 + OWN[16:]


async def test_a_log_with_other_bytes_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(StandbyIncomplete, match=r"would lose commits: the witness .* differs"):
        await complete(tmp_path / "unasked", monkeypatch, b"a" * 7 + b"b" * 9, END)
    done = await complete(tmp_path, monkeypatch, b"a" * 7 + b"b" * 9, END, drops=True)
    assert done.dropped == ("the witness has WAL up to 0/100010, which is 8 bytes after 0/100008",)
    assert (tmp_path / "data/pg_wal" / NAME).read_bytes() == OWN


async def test_a_replay_that_stops_early_fails_the_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(StandbyIncomplete, match="replay stands"):
        await complete(tmp_path, monkeypatch, b"a" * 16, STANDBY.end)


async def test_a_witness_that_has_shown_commits_and_falls_silent_is_a_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fetch(_source: object, _secrets: object, into: Path, begin: Lsn) -> FetchedWal:
        if not begin:
            raise WitnessWalUnavailable("it is gone")
        await asyncio.to_thread(into.mkdir)
        (into / "00000002.history").write_text("1\t0/100000\tswitch\n")
        return FetchedWal("7", 2, 2, SIZE, Lsn(SIZE), END)

    monkeypatch.setattr(other_copies, "fetch_wal", fetch)
    monkeypatch.setattr(add_to_standby, "await_replay", AsyncMock(return_value=STANDBY))
    monkeypatch.setattr(add_to_standby, "read_segment_bytes", AsyncMock(return_value=SIZE))
    config = Mock(data_dir=tmp_path / "data", uid=os.getuid(), gid=os.getgid())
    copies = WitnessAndStorages(lambda: config, ["wit"], tmp_path, {}, 0.0)
    with pytest.raises(StandbyIncomplete, match="would lose commits"):
        await CompletionJob(CompleteStandby(2, "fra"), copies, Mock(), Mock()).run()


@pytest.mark.parametrize("is_readable", [True, False])
async def test_an_older_log_before_a_hole_is_added_or_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_readable: bool
) -> None:
    async def fetch(source: list[str], _secrets: object, into: Path, _begin: Lsn) -> FetchedWal:
        if source != ["wit", "--log", "4"]:
            return FetchedWal("7", 1, 1, SIZE, Lsn(3 * SIZE), Lsn(4 * SIZE))
        if not is_readable:
            raise WitnessWalUnavailable("it is gone")
        await asyncio.to_thread(into.mkdir)
        (into / NAME).write_bytes((b"a" * 16).ljust(SIZE, b"\0"))
        return FetchedWal("7", 1, 1, SIZE, Lsn(SIZE), END)

    monkeypatch.setattr(other_copies, "list_logs", AsyncMock(return_value=[ListedLog(4, "7", 1, Lsn(0), END)]))
    done = await complete(tmp_path, monkeypatch, b"", END, drops=True, fetcher=fetch)
    assert done.dropped[0].startswith("the witness has WAL up to 0/400000")
    assert done.unknown == (() if is_readable else ("It is unknown what log 4 of the witness has: it is gone",))
    assert (tmp_path / "data/pg_wal" / NAME).read_bytes() == (b"a" * 16 + OWN[16:] if is_readable else OWN)


async def test_a_silent_copy_hides_no_damage_from_a_person_who_drops_commits() -> None:
    stored, copies = Copy("the storage", STANDBY.history, (WalRange(Lsn(0), END),)), AsyncMock()
    copies.await_replay.return_value = STANDBY
    copies.survey.return_value = CopySurvey((SilentCopy("the witness", "it is down"), stored))
    copies.fetch_wal.return_value = Piece(stored.name, Lsn(SIZE), END), "a file is damaged"
    order = CompleteStandby(1, "ams", drops_commits=True, stops_at_any_loss=True)
    with pytest.raises(
        StandbyIncomplete, match=r"would lose commits: the storage .* unknown what the witness has"
    ) as no:
        await CompletionJob(order, copies, Mock(), Mock()).run()
    assert no.value.case == ErrorCase.LOSES_COMMITS


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_copy_that_falls_silent_after_the_preview_stops_the_failover(is_older: bool) -> None:
    witness, copies = SilentCopy("the witness", "it is down"), AsyncMock()
    copies.await_replay.return_value, copies.survey.return_value = STANDBY, CopySurvey((witness,))
    with pytest.raises(StandbyIncomplete) as preview:
        await CompletionJob(CompleteStandby(1, "ams", stops_at_any_loss=True), copies, Mock(), Mock()).run()
    text, shown = (preview.value.message, None) if is_older else ("other words", preview.value.preview)
    job = CompletionJob(CompleteStandby(1, "ams", named_loss=text, preview=shown), copies, Mock(), Mock())
    copies.survey.return_value = CopySurvey((SilentCopy(witness.name, "it is still down"),))
    assert len((await job.run()).unknown) == 1
    assert ((await job.run()).silent, preview.value.case) == ((witness.name,), ErrorCase.COPY_SILENT)
    copies.survey.return_value = CopySurvey((witness, SilentCopy("the storage", "it is down")))
    with pytest.raises(StandbyIncomplete, match="unknown what the storage has"):
        await job.run()


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_loss_that_grows_after_the_preview_stops_the_failover(is_older: bool) -> None:
    stored, copies = Copy("the storage", STANDBY.history, (WalRange(Lsn(0), END),)), AsyncMock()
    copies.await_replay.return_value = STANDBY
    copies.survey.return_value = CopySurvey((SilentCopy("the witness", "it is down"), stored))
    copies.fetch_wal.return_value = copies.find_differing_segment.return_value = None
    order = CompleteStandby(1, "ams", drops_commits=True)

    async def preview() -> CompletionJob:
        with pytest.raises(StandbyIncomplete) as shown:
            await CompletionJob(replace(order, stops_at_any_loss=True), copies, Mock(), Mock()).run()
        text, fields = (shown.value.message, None) if is_older else ("other words", shown.value.preview)
        return CompletionJob(replace(order, named_loss=text, preview=fields), copies, Mock(), Mock())

    job = await preview()
    copies.fetch_wal.return_value = Piece(stored.name, Lsn(SIZE), END), "the download broke off"
    with pytest.raises(StandbyIncomplete, match="would lose commits: the storage"):
        await job.run()
    assert (await (await preview()).run()).dropped


@pytest.mark.parametrize("declines", [False, True])
async def test_the_command_asks_about_a_replay_that_stops_short_of_the_preview(
    monkeypatch: pytest.MonkeyPatch, declines: bool
) -> None:
    stored, copies, events = Copy("the storage", STANDBY.history, (WalRange(Lsn(0), END),)), AsyncMock(), []
    copies.await_replay.return_value, copies.check_wal.return_value = STANDBY, END
    copies.survey.return_value = CopySurvey((stored,), witness_damage="the witness's log is damaged")
    copies.fetch_wal.return_value = copies.find_differing_segment.return_value = None

    async def submit(_cluster: object, request: Mock, *, json: bool) -> None:
        order = CompleteStandby(1, "ams", drops_commits=True, stops_at_any_loss="stop_at_any_loss" in request.body)
        if shown := request.body.get("preview"):
            order = replace(order, preview=LossPreview(**shown))
        try:
            await CompletionJob(order, copies, Mock(), Mock()).run()
        except StandbyIncomplete as no:
            raise RequestRefused(str(no), case=no.case, preview=no.preview) from None
        events.append("promoted")

    monkeypatch.setattr(failover, "submit_and_print", submit)
    monkeypatch.setattr(failover, "err", Mock(print=lambda text, **_: events.append(text)))
    monkeypatch.setattr(failover, "confirm_cluster_name", Mock(side_effect=[None, EOFError if declines else None]))
    request = OperatorRequest("/failover", {"drop_commits": True}, 1.0, lambda _: True)
    with pytest.raises(EOFError) if declines else nullcontext():
        await failover._submit_failover(Mock(), request, "shop", json=False)
    assert f"replay stands at {STANDBY.end}" in events[1]
    assert events[2:] == ([] if declines else ["promoted"])


async def test_a_failed_replay_of_trusted_backups_is_no_loss_to_confirm(monkeypatch: pytest.MonkeyPatch) -> None:
    refusal = RequestRefused("FM634: it failed", preview=LossPreview(1, ()))
    monkeypatch.setattr(failover, "submit_and_print", AsyncMock(side_effect=[refusal, {}]))
    monkeypatch.setattr(failover, "_confirm_loss", Mock())
    request = OperatorRequest("/failover", {"trust_backups": True}, 1.0)
    with pytest.raises(RequestRefused):
        await failover._submit_failover(Mock(), request, None, json=False)


async def test_a_failed_restore_never_replaces_the_data() -> None:
    begin, copies = Lsn(3 * SIZE), AsyncMock()
    stored = Copy("the storage", STANDBY.history, (WalRange(begin, Lsn(4 * SIZE)),), (Base(begin, begin, "full"),))
    copies.await_replay.return_value, copies.survey.return_value = STANDBY, CopySurvey((stored,))
    copies.fetch_wal.return_value, copies.check_wal.return_value = None, stored.end
    copies.restore_backup.side_effect = ArchiveError("it broke off")
    with pytest.raises(StandbyIncomplete, match="The cause: it broke off"):
        await CompletionJob(CompleteStandby(1, "ams", may_rebuild=True), copies, AsyncMock(), AsyncMock()).run()
    copies.swap_data_dir.assert_not_called()


async def test_the_command_asks_again_about_a_further_silent_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    first = RequestRefused("FM617: no", case=ErrorCase.COPY_SILENT, preview=LossPreview(8, ("the witness",)))
    later = RequestRefused("FM617: no", case=ErrorCase.COPY_SILENT, preview=LossPreview(8, ("the witness", "lhr")))
    monkeypatch.setattr(failover, "submit_and_print", AsyncMock(side_effect=[first, later, {}]))
    monkeypatch.setattr(failover, "confirm_cluster_name", confirm := Mock())
    await failover._submit_failover(Mock(), OperatorRequest("/failover", {}, 1.0), "shop", json=False)
    assert confirm.call_count == 2


@pytest.mark.parametrize(("case", "end"), [(ErrorCase.COPY_SILENT, 7), (ErrorCase.LOSES_COMMITS, 8)])
async def test_the_command_does_not_go_on_after_a_shorter_plan_or_a_new_loss(
    monkeypatch: pytest.MonkeyPatch, case: ErrorCase, end: int
) -> None:
    first = RequestRefused("FM617: no", case=ErrorCase.COPY_SILENT, preview=LossPreview(8, ("the witness",)))
    later = RequestRefused("FM617: no", case=case, preview=LossPreview(end, ("the witness", "first")))
    monkeypatch.setattr(failover, "submit_and_print", AsyncMock(side_effect=[first, later, {}]))
    with pytest.raises(RequestRefused):
        await failover._submit_failover(
            Mock(), OperatorRequest("/failover", {"drop_commits": True}, 1.0), None, json=False
        )
