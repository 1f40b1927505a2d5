"""The kinds of findings about the web entry, FM741 to FM763.  See `finding_codes.py`."""

from flightmode.health.finding import Level
from flightmode.health.finding_codes import Shortfall

# --------------------------------------------------------------------- entries and applications


class EntryDown(Shortfall):
    """A web entry does not answer: its HAProxy or its machine is down, or cut off."""

    code = "FM741"
    hint = "systemctl status flightmode-haproxy"


class EntrySilent(Shortfall):
    """A web entry does not report, so it is unknown whether its customers are served."""

    code = "FM742"
    hint = "systemctl status flightmode-entry"
    blinds = True


class AppDown(Shortfall):
    """The application on one machine fails its health check, or another entry can't reach it."""

    code = "FM743"
    hint = "flightmode explain FM743"


class SiteFails(Shortfall):
    """No web entry serves customers: the application fails everywhere, or no entry answers."""

    code = "FM744"
    hint = "flightmode explain FM744"
    level = Level.ALARM
    hurts = True


class SingleEntry(Shortfall):
    """Only one machine has a web entry, so your site fails with that machine."""

    code = "FM745"
    hint = "flightmode explain FM745"
    level = Level.ALARM


class DeadAddress(Shortfall):
    """DNS still sends customers to a web entry that does not serve them."""

    code = "FM746"
    hint = "flightmode explain FM746"
    level = Level.ALARM
    hurts = True


class RequestsFail(Shortfall):
    """A large share of the requests at a web entry get a server error."""

    code = "FM747"
    hint = "flightmode explain FM747"
    level = Level.ALARM
    hurts = True


class AppOverloaded(Shortfall):
    """An application is overloaded: its customers' requests are late, refused or abandoned."""

    code = "FM763"
    hint = "flightmode explain FM763"
    level = Level.ALARM
    hurts = True


class OverloadAbsorbed(Shortfall):
    """The web entries hold back the requests of a heavy client or page, and serve the others."""

    code = "FM762"
    hint = "flightmode logs --access --since 5m"
    level = Level.NOTE


class OrdersIgnored(Shortfall):
    """A web entry does not follow a drain, the maintenance, or its settings."""

    code = "FM757"
    hint = "systemctl status flightmode-entry"


class SiteNotUp(Shortfall):
    """The site has never answered through its web entries."""

    code = "FM758"
    hint = "flightmode explain FM758"
    blinds = True


# --------------------------------------------------------------------- DNS


class DnsStuck(Shortfall):
    """No node can change the DNS records, so a dead entry's address would stay in them."""

    code = "FM748"
    hint = "flightmode explain FM748"
    level = Level.ALARM


class EntriesUnseen(Shortfall):
    """Too few nodes probe the web entries: it takes two to remove a dead address."""

    code = "FM749"
    hint = "flightmode explain FM749"
    level = Level.ALARM


class RecordsWrong(Shortfall):
    """The site's DNS records have a foreign address or a long TTL, or lack a working entry."""

    code = "FM750"
    hint = "flightmode explain FM750"


class DnsUnmanaged(Shortfall):
    """flightmode.toml names no DNS provider, so a dead entry's address stays in DNS."""

    code = "FM759"
    hint = "flightmode explain FM759"
    level = Level.ALARM


# --------------------------------------------------------------------- one address for the site


class AddressFails(Shortfall):
    """The floating or anycast address does not lead to a web entry that works."""

    code = "FM760"
    hint = "flightmode explain FM760"
    level = Level.ALARM
    hurts = True


class AddressStuck(Shortfall):
    """The hook of the floating or anycast address fails, or no steward calls it."""

    code = "FM761"
    hint = "flightmode explain FM761"
    level = Level.ALARM


# --------------------------------------------------------------------- certificates


class NoCertificate(Shortfall):
    """The site has no valid certificate, so browsers show a warning instead of it."""

    code = "FM751"
    hint = "flightmode explain FM751"
    blinds = True


class RenewalLate(Shortfall):
    """The renewal of the site's certificate fails, or is overdue."""

    code = "FM752"
    hint = "flightmode explain FM752"


class OldCertificate(Shortfall):
    """A web entry does not serve the site's newest certificate."""

    code = "FM753"
    hint = "systemctl status flightmode-entry"


class EntryCertificateEnds(Shortfall):
    """Your own certificate for the site expires soon, or the one that an entry has for itself."""

    code = "FM754"
    hint = "flightmode explain FM754"


# --------------------------------------------------------------------- what people have asked for


class Drained(Shortfall):
    """A machine is drained: its application gets no requests."""

    code = "FM755"
    hint = "flightmode undrain --help"


class InMaintenance(Shortfall):
    """Maintenance is on: customers get the maintenance page."""

    code = "FM756"
    hint = "flightmode maintenance off"


EXPIRIES = frozenset({RenewalLate.code, EntryCertificateEnds.code})
"""As alarms, these are about a date, and not about the next failure."""
