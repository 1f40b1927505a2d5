"""Tries a connection to a service that has no request without a message."""

import asyncio
import ssl
from urllib.parse import urlsplit

from flightmode.errors import NotDelivered
from flightmode.notify.http_client import WITHIN_S
from flightmode.timeouts import limit_time


async def try_connection(url: str) -> None:
    """Open a TCP connection to the URL's server, and close it.  Raises NotDelivered."""
    try:
        parts = urlsplit(url.strip())
        host, port = parts.hostname, parts.port or (80 if parts.scheme == "http" else 443)
    except ValueError:
        host, port = None, 0
    if not host:
        raise NotDelivered("its address is no valid URL")
    try:
        async with limit_time(WITHIN_S):
            _, writer = await asyncio.open_connection(host, port, happy_eyeballs_delay=0.25)
    except (OSError, ValueError) as failure:
        # The host may be a part of a mistyped secret, and the error's text would quote it.
        text = f"no connection to port {port} of its server: {type(failure).__name__}"
        raise NotDelivered(text) from None
    writer.close()


def probe_smtp_server(url: str) -> None:
    """Say EHLO and QUIT to the server of `smtp[s]://HOST:PORT`.  Blocks.  Raises NotDelivered.

    A mail server counts a connection that ends without QUIT against its sender.
    """
    # Imported here, because a steward has little memory, and most send no mail.
    import smtplib

    parts, trusted = urlsplit(url), ssl.create_default_context()
    if parts.query == "verify=no":
        trusted.check_hostname, trusted.verify_mode = False, ssl.CERT_NONE
    host, port = parts.hostname or "", parts.port or 0
    try:
        with (
            smtplib.SMTP_SSL(host, port, timeout=WITHIN_S, context=trusted)
            if parts.scheme == "smtps"
            else smtplib.SMTP(host, port, timeout=WITHIN_S)
        ) as server:
            server.ehlo_or_helo_if_needed()
    except smtplib.SMTPResponseException as refusal:
        raise NotDelivered(f"its mail server answers {refusal.smtp_code}") from None
    except (OSError, ValueError) as failure:
        text = f"no connection to port {port} of its server: {type(failure).__name__}"
        raise NotDelivered(text) from None
