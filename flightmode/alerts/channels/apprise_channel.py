"""The channel for mail, Slack, SMS gateways and every other address that Apprise knows.

Apprise runs in a child process (`apprise_child.py`).  So a call ends at its deadline whatever a
provider's library does, and the steward stays small.  The address is passed on standard input,
because it contains tokens.

Apprise can only send, and a probe must not send a message.  So a probe asks Apprise for the
address's server, and only tests the connection to it.
"""

import asyncio
import errno
import json
import os
import ssl
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

from flightmode.alerts.channels.http_client import REQUEST_TIMEOUT_S
from flightmode.alerts.channels.port import Notification
from flightmode.errors import NotDelivered
from flightmode.process import run_program
from flightmode.process.python_module import module_argv
from flightmode.trusted_authorities import accept_private_authorities

_CHILD_MODULE: Final = "flightmode.alerts.channels.apprise_child"
_CHILD_TIMEOUT_S: Final = 45.0
_MAIL_PROBE_TIMEOUT_S: Final = 3 * REQUEST_TIMEOUT_S
"""The deadline for all IP addresses of a mail server together.  A blocked port times out on each of them."""
_MAIL_PORTS: Final = (587, 2525, 465)
"""The ports to suggest.  Those that hosting providers block least often come first."""
_REJECTED_ERRNOS: Final = (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EACCES, errno.EPERM)
"""The errors from a firewall that rejects a connection.  One that drops the packets causes a timeout."""


class AppriseChannel:
    """The `NotificationChannel` for any Apprise address.  It has no button, so an alarm carries its link."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._server_url: str | None = None
        """None until Apprise has been asked, and empty if it names no server."""

    @property
    def label(self) -> str:
        scheme, _, _ = self._address.partition(":")
        return scheme

    async def send(self, note: Notification) -> str:
        body = note.body
        if note.link:
            body += f"\nConfirm that you're on it: {note.link}"
        request = json.dumps({"address": self._address, "title": note.title, "body": body})
        child = await asyncio.create_subprocess_exec(
            *module_argv(_CHILD_MODULE),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        try:
            async with asyncio.timeout(_CHILD_TIMEOUT_S):
                await child.communicate(request.encode())
        except TimeoutError:
            raise NotDelivered(f"{self.label} did not answer within {_CHILD_TIMEOUT_S:.0f} s") from None
        finally:
            if child.returncode is None:
                child.kill()
                await child.wait()
        if child.returncode != 0:
            # The exit status does not distinguish a refusal from a network error or a crash.
            raise NotDelivered(f"Apprise could not send to {self.label}: exit status {child.returncode}")
        return ""

    async def probe(self) -> None:
        """Connect to the address's server, if Apprise names one."""
        if self._server_url is None:
            self._server_url = await self._find_server_url()
        if self._server_url.startswith("smtp"):
            await try_mail_server(self._server_url)
        elif self._server_url:
            await try_connection(self._server_url)

    async def _find_server_url(self) -> str:
        argv = (*module_argv(_CHILD_MODULE), "server")
        request = json.dumps({"address": self._address}).encode()
        try:
            child = await run_program(argv, os.environ, within_s=_CHILD_TIMEOUT_S, given=request)
        except TimeoutError:
            raise NotDelivered(f"Apprise did not read the address of {self.label} in time") from None
        if child.status != 0:
            raise NotDelivered(f"Apprise could not read the address of {self.label}: exit status {child.status}")
        return child.output.strip()

    async def fetch_acks(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        """Return nothing: the link leads to our API, which records the acknowledgement itself."""
        return ()

    async def stop_ringing(self, receipt: str) -> None:
        """Do nothing: these messages ring only once."""

    async def close(self) -> None:
        """Do nothing: no connection stays open."""


async def try_connection(url: str) -> None:
    """Open a TCP connection to the URL's server, and close it.  Raises NotDelivered."""
    try:
        parts = urlsplit(url.strip())
        host = parts.hostname
        port = parts.port or (80 if parts.scheme == "http" else 443)
    except ValueError:
        host = None
        port = 0
    if not host:
        raise NotDelivered("its address is no valid URL")
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            _, writer = await asyncio.open_connection(host, port, happy_eyeballs_delay=0.25)
    except (OSError, ValueError) as failure:
        raise _build_connection_error(port, failure) from None
    writer.close()


async def try_mail_server(url: str) -> None:
    """Run `probe_smtp_server` in a thread, with an overall deadline.  Raises NotDelivered."""
    try:
        async with asyncio.timeout(_MAIL_PROBE_TIMEOUT_S):
            await asyncio.to_thread(probe_smtp_server, url)
    except TimeoutError as failure:
        raise _build_blocked_port_error(urlsplit(url).port or 0, failure) from None


def probe_smtp_server(url: str) -> None:
    """Send EHLO and QUIT to the server of `smtp[s]://HOST:PORT`.  This blocks.  Raises NotDelivered.

    A bare TCP connection will not do: a mail server counts one that ends without QUIT against its sender.
    """
    # Imported here, because a steward has little memory, and most stewards send no mail.
    import smtplib

    parts = urlsplit(url)
    host = parts.hostname or ""
    port = parts.port or 0
    tls = accept_private_authorities(ssl.create_default_context())
    if parts.query == "verify=no":
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    try:
        connection: smtplib.SMTP
        if parts.scheme == "smtps":
            connection = smtplib.SMTP_SSL(host, port, timeout=REQUEST_TIMEOUT_S, context=tls)
        else:
            connection = smtplib.SMTP(host, port, timeout=REQUEST_TIMEOUT_S)
        with connection:
            connection.ehlo_or_helo_if_needed()
    except smtplib.SMTPResponseException as refusal:
        raise NotDelivered(f"its mail server answers {refusal.smtp_code}") from None
    except (OSError, ValueError) as failure:
        if _looks_like_firewall(failure):
            raise _build_blocked_port_error(port, failure) from None
        raise _build_connection_error(port, failure) from None


def _looks_like_firewall(failure: Exception) -> bool:
    if isinstance(failure, TimeoutError):
        return True
    if isinstance(failure, ssl.SSLError):
        # Its `errno` is a code of the TLS library, not of the operating system.
        return False
    return isinstance(failure, OSError) and failure.errno in _REJECTED_ERRNOS


def _build_connection_error(port: int, failure: Exception) -> NotDelivered:
    # Name only the type: the failure's text would quote the host, which may be a piece of a mistyped secret.
    return NotDelivered(f"no connection to port {port} of its server: {type(failure).__name__}")


def _build_blocked_port_error(port: int, failure: Exception) -> NotDelivered:
    other_ports = " or ".join(str(other) for other in _MAIL_PORTS if other != port)
    return NotDelivered(
        f"no connection to port {port} of its mail server: {type(failure).__name__}. The hosting provider may "
        f"block port {port}: try port {other_ports} in the address, or a service that needs no SMTP, like ntfy"
    )
