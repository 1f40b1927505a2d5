"""The interface of the hook, with real programs."""

from pathlib import Path

import pytest

from flightmode.errors import HookFailed
from flightmode.model.web.entry import EntryMachine
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.parts.entry.floating.address_hook import HookProgram
from tests.wait import NEVER_S

AMS = EntryMachine("ams", "10.0.0.1", ("192.0.2.1", "2001:db8::1"))


def hook_of(home: Path, script: str, within_s: float = NEVER_S) -> HookProgram:
    (home / "hook").write_text(f"#!/bin/sh\ncd {home}\n{script}\n")
    (home / "hook").chmod(0o700)
    (home / "secret").write_text('key="very-secret-word"\n')
    return HookProgram(FloatingSettings("203.0.113.9", "own", within_s=within_s), home / "hook", home / "secret")


async def test_the_secret_is_only_on_the_standard_input(tmp_path: Path) -> None:
    await hook_of(tmp_path, 'echo "$@" >arguments; env >environment; cat >input')("assign", AMS)
    assert (tmp_path / "arguments").read_text() == "assign 203.0.113.9 ams 192.0.2.1 2001:db8::1\n"
    assert (tmp_path / "input").read_text() == 'key="very-secret-word"\n'
    assert "very-secret-word" not in (tmp_path / "environment").read_text()


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("echo first >&2; echo bad very-secret-word >&2; exit 1", "bad ***"),
        ("printf 'a\\033b'; exit 1", "a\\x1bb"),
        ("exit 3", "the hook ended with status 3, and no message"),
    ],
)
async def test_a_failure_has_the_last_line(tmp_path: Path, script: str, message: str) -> None:
    with pytest.raises(HookFailed) as caught:
        await hook_of(tmp_path, script)("assign", AMS)
    assert caught.value.message == message


async def test_a_hook_that_hangs_or_is_missing_fails(tmp_path: Path) -> None:
    hook = hook_of(tmp_path, f"sleep {NEVER_S}", within_s=0.05)
    with pytest.raises(HookFailed, match="did not finish"):
        await hook("assign", AMS)
    hook.own.unlink()
    hook.secret.unlink()
    with pytest.raises(HookFailed, match="can't be run: No such file"):
        await hook("assign", AMS)
