"""What to type after a host has lost power in the middle of a command."""

import pytest

from flightmode.cli.main import exit_with_error
from flightmode.errors import HostUnreachable


@pytest.mark.parametrize(("typed", "is_repeated"), [("upgrade", True), ("secrets renew", True), ("run -- pay", False)])
def test_only_a_command_that_resumes_is_its_own_hint(typed: str, is_repeated: bool) -> None:
    failure = HostUnreachable("wit: lost the SSH connection")
    with pytest.raises(SystemExit):
        exit_with_error(failure, typed.split())
    assert (failure.hint_text == f"flightmode {typed}") == is_repeated
