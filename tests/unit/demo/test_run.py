"""The demo's time limit, and how it prints a command."""

import asyncio
from io import StringIO

import pytest
from rich.console import Console

from flightmode.demo.live_view import print_unwrapped
from flightmode.demo.run import await_with_timeout
from flightmode.errors import RehearsalFailed


async def starts_for_ever(ends_with: type[BaseException]) -> bool:
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        raise ends_with from None
    return True


@pytest.mark.parametrize("ends_with", [asyncio.CancelledError, ConnectionResetError])
async def test_whatever_it_ends_with_is_told_as_the_time_that_was_over(
    ends_with: type[BaseException],
) -> None:
    with pytest.raises(RehearsalFailed, match=r"did not end within 0\.01 s"):
        await await_with_timeout(0.01, starts_for_ever(ends_with))


async def test_an_error_before_that_is_its_own() -> None:
    async def fails() -> bool:
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        await await_with_timeout(30.0, fails())


def test_a_command_is_told_in_one_piece_on_a_narrow_terminal() -> None:
    command = "kept: ./dev run flightmode status --config /var/tmp/flightmode-fm149-0/operator.toml"
    said = StringIO()
    print_unwrapped(Console(file=said, width=40, force_terminal=True), command)
    assert said.getvalue() == f"{command}\n"
