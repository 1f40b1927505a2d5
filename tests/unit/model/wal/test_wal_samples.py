"""Only other bytes, or WAL that the primary has not written, prove a loss (FM633)."""

from dataclasses import replace

import pytest

from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.model.wal.wal_samples import (
    PrimaryWal,
    SampleVerdict,
    WalSample,
    add_sample,
    find_overwritten_end,
    judge_sample,
)

SAMPLE = WalSample("7", 1, Lsn(800), "ours")
LEVEL = PrimaryWal("7", TimelineHistory(1), Lsn(800))
BEHIND = replace(LEVEL, flushed=Lsn(792))


def fork_at(end: int) -> PrimaryWal:
    return replace(LEVEL, history=TimelineHistory(3, (TimelineSwitch(1, Lsn(end)),)))


@pytest.mark.parametrize(
    ("primary", "digest", "verdict"),
    [
        (LEVEL, "ours", "SETTLED"),
        (LEVEL, None, "SETTLED"),
        (LEVEL, "other", "LOST"),
        (BEHIND, "ours", "UNFLUSHED"),
        (BEHIND, None, "LOST"),
        (BEHIND, "other", "LOST"),
        (fork_at(800), "other", "LOST"),
        (fork_at(792), "other", "SETTLED"),
        (replace(BEHIND, system_identifier="8"), "other", "SETTLED"),
    ],
)
def test_the_primary_s_bytes_decide(primary: PrimaryWal, digest: str | None, verdict: str) -> None:
    assert judge_sample(SAMPLE, primary, digest) is SampleVerdict[verdict]


def test_own_bytes_count_only_if_replay_has_reached_them_on_their_timeline() -> None:
    assert find_overwritten_end((SAMPLE,), SAMPLE, lambda _: "other") == SAMPLE.end
    assert find_overwritten_end((SAMPLE,), SAMPLE, lambda _: "ours") is None
    assert find_overwritten_end((SAMPLE,), SAMPLE, lambda _: None) is None
    for newest in (replace(SAMPLE, end=Lsn(792)), replace(SAMPLE, timeline=2)):
        assert find_overwritten_end((SAMPLE,), newest, lambda _: "other") is None


@pytest.mark.parametrize(("is_compared", "ends"), [(True, [8]), (False, [0, 1, 2, 8])])
def test_the_oldest_samples_stay_until_the_connection_is_compared(is_compared: bool, ends: list[int]) -> None:
    samples: tuple[WalSample, ...] = ()
    for end in sorted([*range(9)] * 2):
        samples = add_sample(samples, replace(SAMPLE, end=Lsn(end)), is_compared=is_compared)
    assert [each.end for each in samples] == ends
