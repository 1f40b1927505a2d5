"""What the certificate of a machine that has left still opens at PostgreSQL, the cache and an entry's peer port."""

from dataclasses import replace
from pathlib import Path

import psycopg
import pytest
import redis
from cryptography import x509
from redis.backoff import NoBackoff
from redis.retry import Retry

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import client_hba_lines
from flightmode.model.app import cache
from flightmode.parts.cache.provision.credentials import account_password
from flightmode.pki import CertificateAuthority, read_secret, write_private, write_public
from flightmode.postgres.settings import MONITOR
from tests.integration.cache_server import run_cache_server
from tests.integration.entry_bed import bed_of
from tests.integration.entry_setup import WEB1_DRAINED, status_at_peer_port
from tests.integration.postgres_server import HOST, Machine
from tests.unit.config.parsing_setup import GOOD

pytestmark = pytest.mark.slow


async def test_the_peer_port_refuses_only_revoked_certificates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with bed_of(tmp_path, 2) as bed:
        # An odd number of digits, a first bit that DER pads, and the longest number.
        revoked = (0xABC << 144, 0x80 << 144, 2**159 - 1)
        with monkeypatch.context() as patch:
            patch.setattr(x509, "random_serial_number", iter((*revoked, 0xABC)).__next__)
            leaves = [bed.entries.apps.issue_client("entry.web1") for _ in range(4)]
        bed.entries["web2"].ship(replace(bed.entries["web2"].settings, revoked=revoked))
        assert (await bed.controllers["web2"].reconcile_once()).problem == ""
        assert [await status_at_peer_port(bed, each, tmp_path) for each in leaves] == [403, 403, 403, 200]
        await bed.until_up("web1", "web1", "web2")
        await bed.order("web1", WEB1_DRAINED)
        assert (await bed.ask("web1")).app == "web2"


def test_a_certificate_opens_the_cache_only_with_a_password(tmp_path: Path) -> None:
    with run_cache_server(tmp_path) as server, server.connect(account=cache.NODE) as admin:
        port, tls = admin.config_get("tls-port")["tls-port"], tmp_path / "tls"
        place = f"{HOST}:{port}?ssl_certfile={tls}/peer.pem&ssl_ca_certs={tls}/ca.crt&ssl_check_hostname=false"
        with (
            redis.Redis.from_url(f"rediss://{place}", retry=Retry(NoBackoff(), 0)) as client,
            pytest.raises(redis.AuthenticationError),
        ):
            client.get("key")
        with redis.Redis.from_url(f"rediss://:{account_password(tmp_path, cache.APP)}@{place}") as client:
            assert client.set("key", "value")


async def test_postgres_needs_a_listed_address_and_a_password_whatever_the_certificate(tmp_path: Path) -> None:
    async with Machine("15") as machine:
        tls, password = machine.base / "lhr" / "tls", read_secret(machine.base / "secrets", "monitor")
        write_private(tmp_path / "key", (tls / "node.key").read_bytes())
        login = f"host={HOST} dbname=postgres sslmode=require sslcert={tls}/node.crt sslkey={tmp_path}/key"
        hba = client_hba_lines(parse_config(GOOD))
        knows_address = await machine.primary("ams", hba=hba)
        with pytest.raises(psycopg.OperationalError, match="no password supplied"):
            psycopg.connect(login, port=knows_address.config.port, user=MONITOR)
        psycopg.connect(login, port=knows_address.config.port, user=MONITOR, password=password).close()
        other = await machine.primary("fra", hba=hba, peers=())
        for user in (MONITOR, "app", "postgres"):
            with pytest.raises(psycopg.OperationalError, match="pg_hba"):
                psycopg.connect(login, port=other.config.port, user=user, password=password)


@pytest.mark.parametrize("has_own_ca", [False, True])
async def test_a_cert_rule_admits_no_node(tmp_path: Path, has_own_ca: bool) -> None:
    async with Machine("15") as machine:
        tls, theirs, path = (
            machine.base / "lhr" / "tls",
            CertificateAuthority.create("theirs"),
            machine.base / "own.crt",
        )
        write_private(tmp_path / "key", (tls / "node.key").read_bytes())
        write_public(path, theirs.pem)
        theirs.issue_client("postgres").save(tmp_path, "client")
        node = await machine.primary("ams", hba=("hostssl all all all cert",), clients_ca=path if has_own_ca else None)
        login = f"host={HOST} port={node.config.port} dbname=postgres sslmode=verify-full sslrootcert={tls}/ca.crt"
        # An accepted certificate would get as far as the missing role.
        with pytest.raises(
            psycopg.OperationalError, match=r"SSL|closed the conn" if has_own_ca else "root certificate"
        ):
            psycopg.connect(f"{login} user=lhr sslcert={tls}/node.crt sslkey={tmp_path}/key")
        psycopg.connect(login, user=MONITOR, password=read_secret(machine.base / "secrets", "monitor")).close()
        if has_own_ca:
            psycopg.connect(f"{login} user=postgres sslcert={tmp_path}/client.crt sslkey={tmp_path}/client.key").close()
