"""The setup that `test_entry.py` shares with other tests."""

import ssl
from pathlib import Path

import aiohttp

from chaos.entries import DOMAIN
from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.pki import LeafCertificate
from tests.integration.entry_bed import Bed

WEB1_DRAINED = EntryRequests((MachineDrain("web1", app_only=True),))


async def status_at_peer_port(bed: Bed, leaf: LeafCertificate | None, room: Path) -> int | None:
    tls = ssl.create_default_context(cadata=bed.entries.apps.pem.decode())
    tls.check_hostname = False
    if leaf is not None:
        leaf.save(room, "visitor")
        tls.load_cert_chain(room / "visitor.crt", room / "visitor.key")
    url = f"https://{bed.entries['web2'].address}:{bed.entries.site.peer_port}/"
    headers = {"Host": DOMAIN, "X-Forwarded-Proto": "https"}
    try:
        async with bed.session.get(url, ssl=tls, headers=headers) as reply:
            return reply.status
    except aiohttp.ClientConnectionError:
        return None
