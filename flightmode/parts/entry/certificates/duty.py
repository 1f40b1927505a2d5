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
from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.web.entry import CertificateSubject, DnsDutyState, SiteCertificate
from flightmode.parts.entry.certificates.dns_challenge import DnsChallenge
from flightmode.parts.entry.certificates.port import AcmeAuthority
from flightmode.parts.entry.certificates.rules import renewal
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.loop import StewardClocks
from flightmode.store.port import StoredRecord

_log = structlog.get_logger("steward")

NAME: Final = "certificate"
EVERY_S: Final = 1.0
"""Most rounds return at once, without any request."""
LASTS_S: Final = 60.0
READ_EVERY_S: Final = 600.0
"""The longest time between two reads of etcd."""
ASK_EVERY_S: Final = 6 * HOUR_S
"""How often the authority is asked for its time and its advice, unless it says otherwise."""
_ASK_RANGE_S: Final = (60.0, DAY_S)
_ASK_AGAIN_RANGE_S: Final = (10.0, 900.0)
"""After a failure, the pause doubles within this range."""
_RECHECK_S: Final = 60.0
_DNS_RECHECK_S: Final = 15.0

Obstacle = Callable[[str, DnsDutyState, float], Awaitable[str]]
"""Takes the thumbprint, the ledger and the local time.  Returns why a validation could fail."""


class CertificateDuty:
    """Keeps the record `SiteCertificate` current."""

    def __init__(
        self,
        records: EntryRecords,
        subject: CertificateSubject,
        authority: AcmeAuthority,
        obstacle: Obstacle,
        clocks: StewardClocks,
        dns: DnsChallenge | None = None,
    ) -> None:
        """`dns` is None without a DNS provider.  The subject then has no wildcard."""
        self._records = records
        self._subject = subject
        self._authority = authority
        self._obstacle = obstacle
        self._clocks = clocks
        self._dns = dns
        self._read_s = float("-inf")
        """When to read etcd next."""
        self._ask_s = float("-inf")
        """When to ask the authority next."""
        self._offset_s: float | None = None
        """The authority's time minus the monotonic time.  None: it has never answered."""
        self._silence = ""
        """Why the authority did not answer the last question."""
        self._ask_again_s = 0.0

    def duty(self) -> Duty:
        """Return the duty, which one node holds."""
        return Duty(NAME, DutyPlacement.ANYWHERE, EVERY_S, lambda _: self.run_round(), lasts_s=LASTS_S)

    async def run_round(self) -> None:
        """Do what is due.  Raises StoreError, and DutyLost if another node has written."""
        if self._clocks.now_s() < self._read_s:
            return
        state = await self._records.read()
        stored = await self._refresh_renewal_window(await self._ensure_account_key(state.certificate))
        stored = await self._remove_challenges(stored)
        rest_s = await self._renew_if_due(stored, state.dns.value)
        self._read_s = min(self._clocks.now_s() + min(rest_s, READ_EVERY_S), self._ask_s)

    def _authority_time_s(self) -> float:
        """Return the authority's time.  The local one serves only until the authority answers."""
        if self._offset_s is None:
            return self._clocks.wall_s()
        return self._clocks.now_s() + self._offset_s

    async def _ensure_account_key(self, stored: StoredRecord[SiteCertificate]) -> StoredRecord[SiteCertificate]:
        """Create the account's key.  Sealing begins with a new one: the witness saw the old."""
        record = stored.value
        if not record.is_sealed:
            record = renewal.seal_record(record, self._authority_time_s())
        elif record.account_key:
            return stored
        try:
            key, thumbprint = await self._authority.new_key()
        except AcmeError as failure:
            await self._store_problem(stored, failure.message)
            self._read_s = self._clocks.now_s() + _RECHECK_S
            raise
        return await self._save_record(stored, replace(record, account_key=key, thumbprint=thumbprint))

    async def _refresh_renewal_window(self, stored: StoredRecord[SiteCertificate]) -> StoredRecord[SiteCertificate]:
        """Ask the authority for its time and its window for the renewal, if that is due."""
        if self._clocks.now_s() < self._ask_s:
            return stored
        record = stored.value
        pem = record.pem if renewal.matches_subject(record, self._subject) else ""
        try:
            advice = await self._authority.advice(pem)
        except AcmeError as failure:
            self._silence = failure.message
            self._ask_again_s = _clamp(2 * self._ask_again_s, _ASK_AGAIN_RANGE_S)
            pause_s = _clamp(failure.retry_after_s, (self._ask_again_s, DAY_S))
            self._ask_s = self._clocks.now_s() + pause_s
            _log.warning("no advice from the certificate authority", why=failure.message)
            return stored
        now_s = self._clocks.now_s()
        self._offset_s = advice.wall_s - now_s
        self._silence = ""
        self._ask_again_s = 0.0
        if advice.window is not None:
            stored = await self._save_record(stored, renewal.apply_renewal_window(record, advice.window))
        self._ask_s = now_s + _clamp(advice.again_s or ASK_EVERY_S, _ASK_RANGE_S)
        return stored

    async def _renew_if_due(self, stored: StoredRecord[SiteCertificate], ledger: DnsDutyState) -> float:
        """Make an attempt if one is due and can succeed.  Return the seconds to rest."""
        record = stored.value
        wall_s = self._authority_time_s()
        if self._silence and renewal.is_renewal_due(record, self._subject, wall_s):
            await self._store_problem(stored, self._silence)
            return READ_EVERY_S
        wait = renewal.find_backoff(record, self._subject, wall_s)
        if wait is not None:
            await self._store_problem(stored, wait.problem)
            return wait.until_wall_s - wall_s
        obstacle = await self._obstacle(record.thumbprint, ledger, self._clocks.wall_s())
        if not obstacle:
            await self._attempt_order(stored)
            return 0.0
        await self._store_problem(stored, obstacle)
        if not renewal.has_valid_certificate(record, self._subject, wall_s):
            # A DNS provider limits its requests.
            return _DNS_RECHECK_S if renewal.needs_dns_challenge(self._subject) else 0.0
        return min((record.ends_wall_s - wall_s) / 100, _RECHECK_S)

    async def _attempt_order(self, stored: StoredRecord[SiteCertificate]) -> None:
        stored = await self._save_record(
            stored, renewal.record_attempt(stored.value, self._subject, self._authority_time_s())
        )
        account_key = stored.value.account_key
        order = stored.value.attempts.order
        try:
            if order is None:
                order = await self._authority.place(account_key)
                stored = await self._save_record(stored, renewal.record_order(stored.value, order))
            if self._dns is not None and renewal.needs_dns_challenge(self._subject):
                needed = await self._authority.list_challenges(account_key, order)
                stored = await self._save_record(stored, renewal.record_challenges(stored.value, needed))
                await self._dns.publish_records(needed)
            pem, issued = await self._authority.finish(account_key, order)
        except (AcmeError, DnsError) as failure:
            _log.warning("the order of a certificate failed", why=failure.message)
            record = stored.value
            if isinstance(failure, OrderFailed):
                record = renewal.record_order(record, None)
            retry_after_s = failure.retry_after_s if isinstance(failure, AcmeError) else 0.0
            record = renewal.record_failure(record, failure.message, retry_after_s, self._authority_time_s())
            await self._save_record(stored, record)
            return
        await self._save_record(
            stored, renewal.record_new_certificate(stored.value, pem, issued, self._authority_time_s())
        )
        _log.info("new certificate", domains=self._subject.domains, fingerprint=issued.fingerprint)

    async def _remove_challenges(self, stored: StoredRecord[SiteCertificate]) -> StoredRecord[SiteCertificate]:
        """Remove the TXT records of ended orders.  After a failure, the next round tries again."""
        record = stored.value
        is_open = record.attempts.order is not None and record.attempts.subject == self._subject
        if self._dns is None or not record.challenges or is_open:
            return stored
        try:
            await self._dns.remove_records(record.challenges)
        except DnsError as failure:
            _log.warning("the authority's TXT records were not removed", why=failure.message)
            return stored
        return await self._save_record(stored, replace(record, challenges=()))

    async def _store_problem(self, stored: StoredRecord[SiteCertificate], problem: str) -> None:
        if problem != stored.value.problem:
            await self._save_record(stored, renewal.record_problem(stored.value, problem, self._authority_time_s()))

    async def _save_record(
        self, stored: StoredRecord[SiteCertificate], record: SiteCertificate
    ) -> StoredRecord[SiteCertificate]:
        if record == stored.value:
            return stored
        written = await self._records.compare_and_swap(stored, record)
        if written is None:
            raise DutyLost("another node has changed the record of the certificate")
        return written


def _clamp(seconds: float, limits: tuple[float, float]) -> float:
    return min(max(seconds, limits[0]), limits[1])
