"""The proxy's clock stands still or steps back. No token is taken for another."""

import subprocess
import time
from pathlib import Path

import pytest

from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ON_15_AND_18, ORDER, Rig, say

pytestmark = [pytest.mark.integration, pytest.mark.slow, ON_15_AND_18]

CLOCK = """
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    struct stat file;
    if (clock != CLOCK_REALTIME || stat(FILE, &file) != 0)
        return syscall(SYS_clock_gettime, clock, now);
    now->tv_sec = file.st_size;
    now->tv_nsec = 0;
    return 0;
}
"""
"""A wall clock that shows the size of a sparse file. Rust needs a C compiler anyway."""
NOW = int(time.time())
TIMES = "SELECT extract(epoch FROM pg_xact_commit_timestamp(xmin)) FROM orders ORDER BY id"


def set_clock(rig: Rig, seconds: int) -> Path:
    file = rig.base / "clock"
    with file.open("ab") as clock:
        clock.truncate(seconds)
    return file


def start_with_a_still_clock(rig: Rig) -> None:
    library, file = rig.base / "clock.so", set_clock(rig, NOW)
    build = ["cc", "-shared", "-fPIC", f'-DFILE="{file}"', "-o", str(library), "-x", "c", "-"]
    if not library.exists():
        subprocess.run(build, input=CLOCK.encode(), check=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_PRELOAD", str(library))
        rig.start(pool_size=1)


@pytest.mark.parametrize("step_s", [0, -3600, 3600])
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_a_token_does_not_repeat_after_a_step(rig: Rig, step_s: int, when: str) -> None:
    start_with_a_still_clock(rig)
    with rig.wire() as wire:
        say(wire, ORDER, ORDER)
        set_clock(rig, NOW + step_s)
        say(wire, ORDER)
        set_clock(rig, NOW)
        rig.link.lose(Loss(b"COMMIT", when))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 4)
    times = [moment for (moment,) in rig.rows(TIMES)]
    assert int(times[0]) == NOW, "the proxy does not use the test's clock"
    assert len(set(times)) == 4


def test_a_token_of_the_proxy_before_a_restart_is_not_found(rig: Rig) -> None:
    """Both proxies make the same first token."""
    start_with_a_still_clock(rig)
    with rig.wire() as wire:
        say(wire, ORDER)
    rig.proxy.stop()
    start_with_a_still_clock(rig)
    with rig.wire() as wire:
        rig.link.lose(Loss(b"COMMIT", "unsent"))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 2)
