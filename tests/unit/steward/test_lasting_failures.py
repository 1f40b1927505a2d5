"""A failure that lasts for days leaves no more in memory than its first minutes."""

import asyncio
import gc
import socket
import ssl
from collections.abc import Iterator
from datetime import UTC
from pathlib import Path
from unittest.mock import AsyncMock, Mock
from weakref import WeakSet

import pytest
import trustme

from flightmode.alerts.channels.port import Notification
from flightmode.alerts.delivery import AlertDelivery
from flightmode.alerts.rules.addresses import AddressRetries
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.backups.pgbackrest.s3 import S3Bucket, send_request
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import NotDelivered
from flightmode.steward.monitors.domain_expiry import DomainExpiryCache
from flightmode.steward.monitors.external_services import DependenciesDuty, MonitoredService
from flightmode.trusted_authorities import load_trusted_authorities


async def test_failed_messages_do_not_hold_each_other() -> None:
    """Two addresses that fail in turn: the traceback of each failure leads to the one before."""
    alive = WeakSet[NotDelivered]()

    def build_channel(wait_s: float) -> Mock:
        async def send(_: Notification) -> str:
            alive.add(failure := NotDelivered("busy", wait_s=wait_s))
            raise failure

        return Mock(send=send)

    channels = {"jo": (build_channel(10), build_channel(10))}
    delivery = AlertDelivery("shop", EscalationPlan(("jo",)), {"jo": "Jo"}, channels, UTC, (8, 0))
    for wall_s in range(0, 250, 5):
        await delivery._try_each_address("jo", Notification("a", "b"), "A1", wall_s, () if wall_s else (1,))
    gc.collect()
    assert len(alive) <= 2


def test_an_address_that_refuses_everything_forgets_the_oldest_messages() -> None:
    retries = AddressRetries()
    for number in range(1500):
        for subject in ("still open", f"A{number}"):
            retries.record_failure(subject, NotDelivered("no", refused=True), 0)
    assert retries.blocking_failure("A0", 1) is None
    assert retries.blocking_failure("A1499", 1) is not None
    assert retries.blocking_failure("still open", 599) is not None


@pytest.fixture
def bundle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    trustme.CA().cert_pem.write_to_path(path := tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(path))
    return path


@pytest.fixture
def nobody(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{closed.getsockname()[1]}"


@pytest.mark.usefixtures("bundle")
async def test_requests_do_not_load_the_authorities_again(nobody: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssl, "create_default_context", load := Mock(wraps=ssl.create_default_context))
    monkeypatch.setattr("flightmode.backups.pgbackrest.s3._MAX_PAUSES_S", (0.01,) * 4)
    bucket = S3Bucket(Backup(kind=BackupStorageKind.S3, bucket="b", endpoint=nobody, uri_style="path"), "id", "key")
    duty = DependenciesDuty({"pay": MonitoredService(f"https://{nobody}", 500)}, AsyncMock(DomainExpiryCache))
    for _ in range(5):
        assert "refused" in (await asyncio.to_thread(send_request, bucket, "GET", "", "", {}, 5)).failure
        await duty.work(Mock(reports=AsyncMock(read_report=AsyncMock(return_value=None))))
    assert load.call_count == 1


@pytest.mark.parametrize("is_own_file", [False, True])
def test_a_changed_authority_counts_at_once(bundle: Path, is_own_file: bool) -> None:
    path = bundle.with_name("own.pem") if is_own_file else bundle
    for count in (2, 1):
        path.write_bytes(b"".join(trustme.CA().cert_pem.bytes() for _ in range(count)))
        assert len(load_trusted_authorities(path if is_own_file else None).get_ca_certs()) == count
