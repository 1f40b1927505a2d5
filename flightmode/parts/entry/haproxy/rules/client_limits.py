"""Renders the rules that keep one client address from filling an entry.

A client that connects directly is counted by its connections, before any handshake.  Each client is
also counted by its open requests: one HTTP/2 connection carries a hundred, and behind a trusted
proxy only the request names the client.  An IPv6 client has a whole /64, which counts as one.
"""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from math import ceil
from typing import Final
from urllib.parse import urlsplit

from flightmode.model.web.entry_controller_settings import EntrySettings

_TABLE: Final = "stick-table type ipv6 size 100k expire 10s store conn_cur"
_REQUESTS: Final = "open-requests"
_AS_KEY: Final = "ipmask(32,64)"
REQUESTS_SECTION: Final = f"backend {_REQUESTS}\n    {_TABLE}\n"


def render_connection_cap(settings: EntrySettings, share: float = 1.0) -> str:
    """Render a frontend's rules for connections.  They need its ACL `trusted`.

    A frontend that takes fewer connections gives one client only that `share` of the cap.
    """
    cap = ceil(settings.site.connections_per_client * share)
    if not cap:
        return "# One client may have all connections."
    own = [f"acl own src {address}" for address in dict.fromkeys(_list_own_addresses(settings))]
    return "\n    ".join(
        (
            *(own or ["acl own always_false"]),
            _TABLE,
            f"tcp-request connection track-sc0 src,{_AS_KEY} if !own !trusted",
            f"tcp-request connection reject if {{ sc0_conn_cur gt {cap} }}",
        )
    )


def render_request_cap(settings: EntrySettings) -> str:
    """Render the rules for requests.  They follow those for connections, and need no body.

    A trusted proxy's request that names no client is not counted: all customers would be one.
    """
    cap = settings.site.connections_per_client
    if not cap:
        return "# One client may have any number of requests."
    named = f"req.hdr_ip(x-forwarded-for,-1),{_AS_KEY}"
    return f"""http-request track-sc1 {named} table {_REQUESTS} if trusted
    http-request track-sc1 src,{_AS_KEY} table {_REQUESTS} if !own !trusted
    http-request deny deny_status 429 content-type text/plain string 'Too many requests.' \
hdr Retry-After {settings.site.retry_after_s} if {{ sc1_conn_cur gt {cap} }}"""


def _list_own_addresses(settings: EntrySettings) -> Iterator[str]:
    """Yield the addresses of the nodes, which probe, and of the entries."""
    hosts = [urlsplit(url).hostname or "" for url in settings.nodes]
    hosts += [machine.host for machine in settings.site.machines]
    for host in (*hosts, *settings.site.machine_by_address):
        # An application's machine may be listed by its DNS name.
        with suppress(ValueError):
            yield str(ip_address(host.partition("%")[0]))
