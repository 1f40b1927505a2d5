"""Whether an etcd member may start as itself."""

import mmap
import struct
import time
from itertools import product
from pathlib import Path

import pytest

from flightmode.model.cluster.etcd_start import EtcdData, EtcdSeat, EtcdStartStep, choose_start_step
from flightmode.store.etcd_local_member import LocalEtcdMember
from flightmode.store.etcd_members import EtcdMember
from flightmode.store.etcd_rejoin import classify_seat

STEPS = {
    # The seat is: unknown, absent, a founder's, announced, invited, taken, withdrawn.
    EtcdData.WHOLE: "START START START START START START START",
    EtcdData.NONE: "START START START JOIN JOIN REMOVE WAIT",
    EtcdData.FORGOT: "WAIT WAIT REMOVE WAIT JOIN REMOVE WAIT",
    EtcdData.CRASHES: "START START REMOVE START JOIN REMOVE START",
}


@pytest.mark.parametrize("data", EtcdData)
def test_only_a_majority_replaces_a_member_and_a_removed_one_stays_out(data: EtcdData) -> None:
    assert [choose_start_step(data, seat, is_rejoining=False).name for seat in EtcdSeat] == STEPS[data].split()


def test_a_member_that_forgot_never_starts_as_itself_and_resumes_its_own_replacement() -> None:
    for seat, is_rejoining in product(EtcdSeat, (False, True)):
        assert choose_start_step(EtcdData.FORGOT, seat, is_rejoining=is_rejoining) is not EtcdStartStep.START
    assert choose_start_step(EtcdData.FORGOT, EtcdSeat.ABSENT, is_rejoining=True) is EtcdStartStep.ADD
    assert choose_start_step(EtcdData.FORGOT, EtcdSeat.ANNOUNCED, is_rejoining=True) is EtcdStartStep.JOIN


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalEtcdMember:
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(tmp_path))
    argv = ["--name=a", "--initial-advertise-peer-urls=x", f"--data-dir={tmp_path}", "--trusted-ca-file=/nonexistent"]
    return LocalEtcdMember(tmp_path, argv)


def write_member(member: Path, *, logged: int, applied: int) -> None:
    for room in ("wal", "snap"):
        (member / room).mkdir(parents=True)
    records = (b"\x08\x02\x10\x01\x1a\x06\x08\x00\x10\x01\x18" + bytes([n + 1]) for n in range(logged))
    (member / "wal/0.wal").write_bytes(b"".join(b"\x0c\0\0\0\0\0\0\x84" + x + bytes(4) for x in records) + bytes(64))
    pages = [struct.pack("<16xI4xI4xQ24xQ", 0xED0CDAED, mmap.PAGESIZE, root, n) for root, n in ((2, 8), (3, 7))]
    pages += [b"consistent_index" + index.to_bytes(8, "big") for index in (applied, 99)]
    (member / "snap/db").write_bytes(b"".join(each.ljust(mmap.PAGESIZE, b"\0") for each in pages))


@pytest.mark.parametrize(("logged", "expected"), [(0, "FORGOT"), (4, "FORGOT"), (5, "WHOLE"), (6, "WHOLE")])
def test_a_log_must_reach_what_the_database_has_applied(local: LocalEtcdMember, logged: int, expected: str) -> None:
    write_member(local.data, logged=logged, applied=5)
    assert local.judge_data().name == expected


def test_no_data_is_a_loss_on_a_machine_that_has_served(local: LocalEtcdMember) -> None:
    assert local.judge_data() is EtcdData.NONE
    local.served.write_bytes(bytes(9))
    assert local.judge_data() is EtcdData.FORGOT


def test_only_three_recent_starts_on_a_fit_machine_blame_the_data(local: LocalEtcdMember, tmp_path: Path) -> None:
    write_member(local.data, logged=5, applied=5)
    now = int(time.time())
    (tmp_path / "starts").write_text(f"\0\0 {now - 999} {now} {now}")
    local.note_start()
    assert local.judge_data() is EtcdData.WHOLE
    (tmp_path / "starts").write_text(f"{now} {now} {now}")
    assert local.judge_data() is EtcdData.CRASHES


@pytest.mark.parametrize(("learner", "unused"), [(False, EtcdSeat.FOUNDER), (True, EtcdSeat.INVITED)])
def test_a_seat_that_has_served_is_never_free_for_an_empty_disk(learner: bool, unused: EtcdSeat) -> None:
    assert classify_seat(EtcdMember(7, "a", ("peer",), (), learner), 7) is unused
    assert classify_seat(EtcdMember(7, "a", ("peer",), ("client",), learner), 7) is EtcdSeat.TAKEN


@pytest.mark.parametrize("urls", [None, (), ("client",)])
def test_a_replaced_machine_changes_no_member_but_its_successor_may(urls: tuple[str, ...] | None) -> None:
    for learner, reserved, prepared_id, data in product((False, True), (b"", b"1f"), (0, 7), EtcdData):
        mine = None if urls is None else EtcdMember(31, "a", ("peer",), urls, learner)
        step = choose_start_step(data, classify_seat(mine, prepared_id, reserved), is_rejoining=True)
        assert step.name == ("START" if data in (EtcdData.WHOLE, EtcdData.CRASHES) else "WAIT")
        assert classify_seat(mine, 31, b"1f") is classify_seat(mine, 31)
