"""Runs each call to the authority in a child process.

The libraries would double the steward's memory, and a thread can't be stopped at a deadline.
Keys pass through pipes only.
"""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from flightmode import process
from flightmode.errors import AcmeError, OrderFailed
from flightmode.model.web.entry import CertificateSubject, ChallengeRecord, OpenOrder
from flightmode.parts.entry.certificates.port import RenewalAdvice
from flightmode.parts.entry.certificates.rules.renewal import IssuedCertificate
from flightmode.process.python_module import module_argv

WITHIN_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class ChildAuthority:
    """An `AcmeAuthority` that runs `client.py`."""

    subject: CertificateSubject
    email: str
    roots: Callable[[], str]
    """Returns the roots to trust besides the system's, in PEM.  They may change at any time."""
    within_s: float = WITHIN_S

    async def new_key(self) -> tuple[str, str]:
        key, thumbprint = await self._call_child("new_key")
        return key, thumbprint

    async def advice(self, pem: str) -> RenewalAdvice:
        wall_s, window, again_s = await self._call_child("advice", pem)
        return RenewalAdvice(wall_s, window and (window[0], window[1]), again_s)

    async def place(self, account_key: str) -> OpenOrder:
        return OpenOrder(*await self._call_child("place", account_key))

    async def list_challenges(self, account_key: str, order: OpenOrder) -> tuple[ChallengeRecord, ...]:
        pairs = await self._call_child("list_challenges", account_key, order.url)
        return tuple(ChallengeRecord(*pair) for pair in pairs)

    async def finish(self, account_key: str, order: OpenOrder) -> tuple[str, IssuedCertificate]:
        pem, facts = await self._call_child("finish", account_key, order.url, order.key)
        return pem, IssuedCertificate(*facts)

    async def _call_child(self, verb: str, *arguments: str) -> Any:
        request = {
            "verb": verb,
            "arguments": arguments,
            "settings": (self.subject.directory, self.subject.domains, self.email, self.roots()),
            "within_s": self.within_s,
        }
        argv = module_argv("flightmode.parts.entry.certificates.acme.client")
        given = json.dumps(request).encode()
        try:
            ended = await process.run_program(argv, os.environ, within_s=self.within_s, given=given)
        except TimeoutError:
            raise AcmeError(
                f"the certificate authority did not finish within {self.within_s:g} s. Look at its status page"
            ) from None
        except OSError as failure:
            raise _child_failed_error(failure.strerror or "unknown reason") from None
        if ended.status != 0:
            # The rest of a traceback could quote a key.
            last = ended.complaint.strip().rpartition("\n")[2].partition(":")[0]
            raise _child_failed_error(f"status {ended.status} {last[:60]}".strip())
        answer = json.loads(ended.output)
        if "problem" in answer:
            kind = OrderFailed if answer["has_ended"] else AcmeError
            raise kind(answer["problem"], retry_after_s=answer["retry_after_s"])
        return answer["result"]


def _child_failed_error(why: str) -> AcmeError:
    return AcmeError(
        f"the program that orders certificates failed ({why}). Check this node's free memory, "
        "and run `flightmode provision`"
    )
