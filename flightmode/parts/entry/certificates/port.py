"""What the steward needs from an ACME authority."""

from dataclasses import dataclass
from typing import Protocol

from flightmode.model.web.entry import ChallengeRecord, OpenOrder
from flightmode.parts.entry.certificates.rules.renewal import IssuedCertificate


@dataclass(frozen=True, slots=True)
class RenewalAdvice:
    """The authority's time, and when it wants a certificate renewed."""

    wall_s: float
    window: tuple[float, float] | None = None
    """When to renew, by ARI.  None if it has no such advice for this certificate now."""
    again_s: float | None = None
    """When it wants to be asked again."""


class AcmeAuthority(Protocol):
    """One authority and one set of domains.

    Every call has a deadline, and raises AcmeError.  Its message says what to do, and has no key.
    """

    async def new_key(self) -> tuple[str, str]:
        """Return a new key for an account, and its thumbprint.  This contacts nobody."""

    async def advice(self, pem: str) -> RenewalAdvice:
        """Ask about a certificate, or with "" only for the time.  This counts toward no limit."""

    async def place(self, account_key: str) -> OpenOrder:
        """Place an order, and open the account if necessary.  Nothing is validated or issued."""

    async def list_challenges(self, account_key: str, order: OpenOrder) -> tuple[ChallengeRecord, ...]:
        """Return the TXT records that the order still needs.  Nothing is validated.

        Only an order with a wildcard has any.  They must be in DNS before `finish`.
        """

    async def finish(self, account_key: str, order: OpenOrder) -> tuple[str, IssuedCertificate]:
        """Have the domains validated, and return the checked certificate with its chain and key.

        It may be repeated: it continues the order, and returns the same certificate.
        Raises OrderFailed if this order will never bring one.
        """
