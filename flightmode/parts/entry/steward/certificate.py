"""The duty `certificate`: orders the site's certificate, and renews it.

Each step is in etcd before the next one begins: the account's key, the attempt, the order with its
key, the TXT records for a wildcard, the certificate.  So any node can continue after any failure, a
certificate that could not be stored is fetched again, and no TXT record is forgotten.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import AcmeError, DnsError, DutyLost, OrderFailed
from flightmode.model.entry import Certificate, DnsLedger, Subject
from flightmode.parts.entry.acme.port import Authority
from flightmode.parts.entry.rules import renewal
from flightmode.parts.entry.steward.dns_challenge import DnsChallenge
from flightmode.parts.entry.store.records import EntryRecords, Stored
from flightmode.steward.duty import Duty, Where
from flightmode.steward.loop import Clocks

_log = structlog.get_logger("steward")

NAME: Final = "certificate"
EVERY_S: Final = 1.0
"""Most rounds return at once, without any request."""
LASTS_S: Final = 60.0
READ_EVERY_S: Final = 600.0
"""The longest time between two reads of etcd."""
ASK_EVERY_S: Final = 6 * renewal.HOUR_S
"""How often the authority is asked for its time and its advice, unless it says otherwise."""
_ASK_RANGE_S: Final = (60.0, renewal.DAY_S)
_ASK_AGAIN_RANGE_S: Final = (10.0, 900.0)
"""After a failure, the pause doubles within this range."""
_RECHECK_S: Final = 60.0
_DNS_RECHECK_S: Final = 15.0

Obstacle = Callable[[str, DnsLedger, float], Awaitable[str]]
"""Takes the thumbprint, the ledger and the local time.  Returns why a validation could fail."""


class KeepCertificate:
    """Keeps the record `Certificate` current."""

    def __init__(
        self,
        records: EntryRecords,
        subject: Subject,
        authority: Authority,
        obstacle: Obstacle,
        clocks: Clocks,
        dns: DnsChallenge | None = None,
        may_seal: Callable[[], bool] = lambda: False,
    ) -> None:
        """`dns` is None without a DNS provider.  The subject then has no wildcard.

        `may_seal` says whether every node can open a sealed record.
        """
        self._may_seal = may_seal
        self._records, self._subject, self._authority = records, subject, authority
        self._obstacle, self._clocks, self._dns = obstacle, clocks, dns
        self._read_s = self._ask_s = float("-inf")
        """When to read etcd next, and when to ask the authority next."""
        self._offset_s: float | None = None
        """The authority's time minus the monotonic time.  None: it has never answered."""
        self._silence = ""
        """Why the authority did not answer the last question."""
        self._ask_again_s = 0.0

    def duty(self) -> Duty:
        """Return the duty, which one node holds."""
        return Duty(NAME, Where.ANYWHERE, EVERY_S, lambda _: self.step(), lasts_s=LASTS_S)

    async def step(self) -> None:
        """Do what is due.  Raises StoreError, and DutyLost if another node has written."""
        if self._clocks.now_s() < self._read_s:
            return
        state = await self._records.read()
        stored = await self._with_advice(await self._with_account(state.certificate))
        stored = await self._remove_challenges(stored)
        rest_s = await self._renew(stored, state.dns.value)
        self._read_s = min(self._clocks.now_s() + min(rest_s, READ_EVERY_S), self._ask_s)

    def _wall_s(self) -> float:
        """Return the authority's time.  The local one serves only until the authority answers."""
        if self._offset_s is None:
            return self._clocks.wall_s()
        return self._clocks.now_s() + self._offset_s

    async def _with_account(self, stored: Stored[Certificate]) -> Stored[Certificate]:
        """Create the account's key.  Sealing begins with a new one: the witness saw the old."""
        record = stored.value
        if not record.is_sealed and self._may_seal():
            record = renewal.seal_record(record, self._wall_s())
        elif record.account_key:
            return stored
        try:
            key, thumbprint = await self._authority.new_key()
        except AcmeError as failure:
            await self._report(stored, failure.message)
            self._read_s = self._clocks.now_s() + _RECHECK_S
            raise
        return await self._put(stored, replace(record, account_key=key, thumbprint=thumbprint))

    async def _with_advice(self, stored: Stored[Certificate]) -> Stored[Certificate]:
        """Ask the authority for its time and its window for the renewal, if that is due."""
        if self._clocks.now_s() < self._ask_s:
            return stored
        record = stored.value
        pem = record.pem if renewal.is_for(record, self._subject) else ""
        try:
            advice = await self._authority.advice(pem)
        except AcmeError as failure:
            self._silence = failure.message
            self._ask_again_s = _within(2 * self._ask_again_s, _ASK_AGAIN_RANGE_S)
            pause_s = _within(failure.retry_after_s, (self._ask_again_s, renewal.DAY_S))
            self._ask_s = self._clocks.now_s() + pause_s
            _log.warning("no advice from the certificate authority", why=failure.message)
            return stored
        now_s = self._clocks.now_s()
        self._offset_s, self._silence, self._ask_again_s = advice.wall_s - now_s, "", 0.0
        if advice.window is not None:
            stored = await self._put(stored, renewal.advised(record, advice.window))
        self._ask_s = now_s + _within(advice.again_s or ASK_EVERY_S, _ASK_RANGE_S)
        return stored

    async def _renew(self, stored: Stored[Certificate], ledger: DnsLedger) -> float:
        """Make an attempt if one is due and can succeed.  Return the seconds to rest."""
        record, wall_s = stored.value, self._wall_s()
        if self._silence and renewal.is_due(record, self._subject, wall_s):
            await self._report(stored, self._silence)
            return READ_EVERY_S
        wait = renewal.wait_of(record, self._subject, wall_s)
        if wait is not None:
            await self._report(stored, wait.problem)
            return wait.until_wall_s - wall_s
        obstacle = await self._obstacle(record.thumbprint, ledger, self._clocks.wall_s())
        if not obstacle:
            await self._attempt(stored)
            return 0.0
        await self._report(stored, obstacle)
        if not renewal.works(record, self._subject, wall_s):
            # A DNS provider limits its requests.
            return _DNS_RECHECK_S if renewal.needs_dns(self._subject) else 0.0
        return min((record.ends_wall_s - wall_s) / 100, _RECHECK_S)

    async def _attempt(self, stored: Stored[Certificate]) -> None:
        stored = await self._put(stored, renewal.begun(stored.value, self._subject, self._wall_s()))
        account_key, order = stored.value.account_key, stored.value.attempts.order
        try:
            if order is None:
                order = await self._authority.place(account_key)
                stored = await self._put(stored, renewal.with_order(stored.value, order))
            if self._dns is not None and renewal.needs_dns(self._subject):
                needed = await self._authority.list_challenges(account_key, order)
                stored = await self._put(stored, renewal.note_challenges(stored.value, needed))
                await self._dns.publish(needed)
            pem, issued = await self._authority.finish(account_key, order)
        except (AcmeError, DnsError) as failure:
            _log.warning("the order of a certificate failed", why=failure.message)
            record = stored.value
            if isinstance(failure, OrderFailed):
                record = renewal.with_order(record, None)
            retry_after_s = failure.retry_after_s if isinstance(failure, AcmeError) else 0.0
            record = renewal.failed(record, failure.message, retry_after_s, self._wall_s())
            await self._put(stored, record)
            return
        await self._put(stored, renewal.renewed(stored.value, pem, issued, self._wall_s()))
        _log.info("new certificate", domains=self._subject.domains, fingerprint=issued.fingerprint)

    async def _remove_challenges(self, stored: Stored[Certificate]) -> Stored[Certificate]:
        """Remove the TXT records of ended orders.  After a failure, the next round tries again."""
        record = stored.value
        is_open = record.attempts.order is not None and record.attempts.subject == self._subject
        if self._dns is None or not record.challenges or is_open:
            return stored
        try:
            await self._dns.remove(record.challenges)
        except DnsError as failure:
            _log.warning("the authority's TXT records were not removed", why=failure.message)
            return stored
        return await self._put(stored, replace(record, challenges=()))

    async def _report(self, stored: Stored[Certificate], problem: str) -> None:
        if problem != stored.value.problem:
            await self._put(stored, renewal.troubled(stored.value, problem, self._wall_s()))

    async def _put(self, stored: Stored[Certificate], record: Certificate) -> Stored[Certificate]:
        if record == stored.value:
            return stored
        written = await self._records.replace(stored, record)
        if written is None:
            raise DutyLost("another node has changed the record of the certificate")
        return written


def _within(seconds: float, limits: tuple[float, float]) -> float:
    return min(max(seconds, limits[0]), limits[1])
