"""The beats, as a socket in systemd's place gets them."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from flightmode.process.systemd_watchdog import BEAT_S, SystemdWatchdog, feed_watchdog

BEAT = b"WATCHDOG_USEC=30000000\nWATCHDOG=1\n"


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as listening:
        listening.bind("notify")
        yield listening


async def test_the_first_beat_turns_the_watchdog_on(systemd: socket.socket) -> None:
    with feed_watchdog(30):
        assert await asyncio.get_running_loop().sock_recv(systemd, 99) == BEAT


def test_the_beats_end_while_the_main_loop_is_stuck(systemd: socket.socket) -> None:
    watchdog, heard = SystemdWatchdog(30), []
    watchdog.require_progress(iter((0, 1, 1, 1, 1, 1, 2)).__next__, 2 * BEAT_S)
    for number in range(6):
        watchdog.send_beat()
        with suppress(BlockingIOError):
            assert systemd.recv(99) == BEAT
            heard.append(number)
    assert heard == [0, 1, 2, 5]
