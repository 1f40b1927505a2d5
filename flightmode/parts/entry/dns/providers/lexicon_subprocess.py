"""The providers of dns-lexicon.  Each call runs in a child process, which can be killed.

The library sets no time-outs, and is too large for the steward's memory.
"""

import json
import os
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from flightmode import process
from flightmode.errors import DnsChanged, DnsError, DnsRefused, DnsSettingsInvalid
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.port import CHANGE_DEADLINE_S, DEADLINE_S
from flightmode.parts.entry.dns.providers.safety_wrapper import deadline_error
from flightmode.process.python_module import module_argv

_PROGRAM: Final = "flightmode.parts.entry.dns.providers.lexicon_child"
_ERRORS: Final = {error.code: error for error in (DnsRefused, DnsChanged, DnsSettingsInvalid)}


@dataclass(frozen=True, slots=True)
class LexiconProvider:
    """A `DnsProvider` of dns-lexicon."""

    provider: str
    secret: str = field(repr=False)
    zones: tuple[str, ...]
    ttl_s: int
    """For providers that write the other values again when one is removed."""
    url: str | None = None
    deadline_s: float = DEADLINE_S
    change_deadline_s: float = CHANGE_DEADLINE_S

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        answer = await self._call_child("read", DnsRecordSet(name, kind))
        return DnsRecordSet(name, kind, tuple(answer["values"]), answer["ttl_s"])

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        await self._call_child("add", before, value=value, ttl_s=ttl_s)

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        await self._call_child("remove", before, value=value)

    async def _call_child(self, verb: str, before: DnsRecordSet, **more: object) -> Mapping[str, Any]:
        within_s = self.deadline_s if verb == "read" else self.change_deadline_s
        ends_s = time.monotonic() + within_s
        call = asdict(before) | asdict(self) | more | {"verb": verb, "ends_s": ends_s}
        # The credentials go to its standard input: all users can read a command line.
        argv = module_argv(_PROGRAM)
        given = json.dumps(call).encode()
        try:
            ended = await process.run_program(argv, os.environ, within_s=within_s, given=given)
        except TimeoutError:
            raise deadline_error(within_s) from None
        except OSError as failure:
            raise DnsError(f"dns-lexicon can't be started: {failure.strerror}") from None
        if ended.status != 0:
            if time.monotonic() >= ends_s:
                raise deadline_error(within_s)
            # Its standard error may quote the credentials.
            raise DnsError(f"dns-lexicon has crashed with exit status {ended.status}")
        answer: dict[str, Any] = json.loads(ended.output)
        if "code" in answer:
            raise _ERRORS.get(answer["code"], DnsError)(answer["message"])
        return answer
