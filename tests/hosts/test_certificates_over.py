"""All certificates expire. `certs renew` replaces them, even if its first run is interrupted."""

import time
from dataclasses import replace

import psycopg
import pytest

from flightmode.model.cluster.member import OPERATOR
from flightmode.pki import CertificateAuthority, app_certificates
from hosts.prebuilt import copy_library
from tests.hosts.cut_off_setup import begun
from tests.hosts.machines import APP, NODES, Founder, founder, missing
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

LIVE_S = 120.0
"""How long the certificates last. `provision` must end before that; it takes about 30 s."""


def short_lived(me: Founder) -> float:
    """Replace the certificates with ones that last `LIVE_S`. Return their end, in Unix time."""
    home, days = me.home, LIVE_S / 86400
    cluster, apps = (
        CertificateAuthority.load(home / "ca"),
        app_certificates.load_or_create_apps_ca(home),
    )
    for name in NODES:
        host = me.hosts.machines[name].address
        cluster.issue_node(name, [host], days).save(home / "nodes" / name / "tls", "node")
    tls = home / "apps" / APP / "tls"
    app_certificates.issue_and_save_certificate(apps, cluster, APP, tls)
    leaf = apps.issue_client(APP, days)
    replace(leaf, authority=cluster.trusted_ca_pem).save(tls, "client")
    cluster.issue_client(OPERATOR, days).save(home / "operator", "client")
    return time.time() + LIVE_S


def test_certificates_that_are_over_are_renewed_by_typing_one_command_until_it_is_done() -> None:
    with founder() as me:
        copy_library(me.hosts)
        me.begins()
        ends_wall_s = short_lived(me)
        me.does("provision")
        me.make_database()
        assert time.time() < ends_wall_s, "the certificates expired during provision"
        until_blocking(lambda: time.time() > ends_wall_s, "the certificates expire", LIVE_S)
        until_blocking(
            lambda: me.types("status", "--config", str(me.toml)).out,
            "status says that they have expired",
            holds=lambda said: "expired on" in said,
        )

        # The command is killed after the first node has its new certificate.
        process = begun(me, "reload PostgreSQL's certificates", verb=("certs", "renew"))
        process.kill()
        process.communicate(timeout=20)

        renewed = me.does("certs", "renew")
        assert "the cluster is healthy" in renewed.out
        assert "nothing to do" in me.does("provision").out
        with me.tunnel() as conninfo, psycopg.connect(conninfo) as client:
            client.execute("CREATE TABLE after (id int)")
