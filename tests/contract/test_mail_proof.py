"""The proof of a mail address talks to its server as a polite client, and sends no mail."""

import asyncio

import pytest

from flightmode.errors import NotDelivered
from flightmode.notify.apprise_channel import AppriseChannel
from flightmode.notify.smtp_connection_check import probe_smtp_server


class MailServer:
    """Notes the commands that it gets."""

    def __init__(self, greeting: bytes) -> None:
        self.greeting, self.heard = greeting, list[bytes]()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(self.greeting + b"\r\n")
        while line := await reader.readline():
            self.heard.append(line[:4].upper())
            writer.write(b"221 bye\r\n" if self.heard[-1] == b"QUIT" else b"250 ok\r\n")
        writer.close()


async def test_it_says_quit_and_notices_a_server_that_refuses_this_machine() -> None:
    mail = MailServer(b"220 ready")
    async with await asyncio.start_server(mail.serve, "127.0.0.1", 0) as server:
        url = f"smtp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        await asyncio.to_thread(probe_smtp_server, url)
        assert mail.heard == [b"EHLO", b"QUIT"]
        mail.greeting = b"554 blocked"
        with pytest.raises(NotDelivered, match="answers 554"):
            await asyncio.to_thread(probe_smtp_server, url)
    with pytest.raises(NotDelivered, match="no connection"):
        await asyncio.to_thread(probe_smtp_server, url)


@pytest.mark.slow
async def test_the_address_decides_whether_it_begins_with_tls() -> None:
    mail = MailServer(b"220 ready")
    async with await asyncio.start_server(mail.serve, "127.0.0.1", 0) as server:
        address = f"jo:pw@example.test:{server.sockets[0].getsockname()[1]}?smtp=127.0.0.1"
        await AppriseChannel(f"mailto://{address}").probe()
        assert mail.heard == [b"EHLO", b"QUIT"]
        with pytest.raises(NotDelivered, match="SSLError"):
            await AppriseChannel(f"mailtos://{address}&mode=ssl").probe()
