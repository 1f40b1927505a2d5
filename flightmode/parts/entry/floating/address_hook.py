"""Calls the hook: `HOOK assign|announce|withdraw ADDRESS MACHINE MACHINE_ADDRESS...`.

The secret is on its standard input.  Exit status 0 means that the hook has seen the wanted state.
After any other outcome the state is unknown, and the hook is called again.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal, Protocol

from flightmode import process
from flightmode.errors import HookFailed
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.text.text_file import decode_text_file
from flightmode.model.web.entry import EntryMachine
from flightmode.model.web.floating_address import CLOUDS, FloatingSettings
from flightmode.process.python_module import module_argv

Verb = Literal["assign", "announce", "withdraw"]
_MOST_CHARACTERS: Final = 300


class AddressHook(Protocol):
    async def __call__(self, verb: Verb, machine: EntryMachine) -> None:
        """Return once the hook has seen the wanted state.  May be repeated.  Raises HookFailed."""


@dataclass(frozen=True, slots=True)
class HookProgram:
    """A recipe, or the user's own program at `own`.  The secret is read at each call."""

    floating: FloatingSettings
    own: Path
    secret: Path

    async def __call__(self, verb: Verb, machine: EntryMachine) -> None:
        await self._run(verb, machine.name, *machine.addresses)

    async def check_access(self) -> None:
        """Have a cloud's recipe read the address.  Raises HookFailed.

        The user's own hook has no verb that changes nothing, so it is only looked for.
        """
        if self.floating.hook in CLOUDS:
            await self._run("look", "-")
        elif self._build_command() == [str(self.own)] and not os.access(self.own, os.X_OK):
            raise HookFailed(f"{self.own} is missing, or is not executable")

    async def _run(self, verb: str, *machine: str) -> None:
        floating = self.floating
        secret = self._read_secret()
        argv = [*self._build_command(), verb, floating.address, *machine]
        environment = os.environ | {
            "FLIGHTMODE_WITHIN_S": f"{floating.within_s:g}",
            "FLIGHTMODE_API_URL": floating.api_url or "",
        }
        try:
            ended = await process.run_program(
                argv, environment, within_s=floating.within_s, given=f"{secret}\n".encode()
            )
        except TimeoutError:
            raise HookFailed(f"the hook did not finish within {floating.within_s:g} s") from None
        except OSError as failure:
            raise HookFailed(f"{argv[0]} can't be run: {failure.strerror}") from None
        if ended.status != 0:
            message = _redacted_last_line(ended.complaint.strip() or ended.output.strip(), secret)
            raise HookFailed(message or f"the hook ended with status {ended.status}, and no message")

    def _build_command(self) -> list[str]:
        if self.floating.hook in CLOUDS:
            return module_argv(f"flightmode.parts.entry.floating.{self.floating.hook}")
        if self.floating.hook == "bird":
            return ["/bin/sh", str(Path(__file__).with_name("bird.sh"))]
        return [str(self.own)]

    def _read_secret(self) -> str:
        try:
            return decode_text_file(self.secret.read_bytes()).strip()
        except FileNotFoundError:
            if self.floating.hook in CLOUDS:
                raise HookFailed(f"{self.secret} is missing: it holds the API token") from None
            return ""
        except (OSError, ValueError) as failure:
            raise HookFailed(f"{self.secret} can't be read: {failure}") from None


def _redacted_last_line(text: str, secret: str) -> str:
    """Return the last line without the secret's words, because it goes into alerts and logs."""
    words = secret.translate(str.maketrans("=\"':,", "     ")).split()
    for hidden in sorted((secret, *(word for word in words if len(word) >= 8)), key=len, reverse=True):
        text = text.replace(hidden, "***") if hidden else text
    return escape_unprintable(text.rpartition("\n")[2].strip())[:_MOST_CHARACTERS]
