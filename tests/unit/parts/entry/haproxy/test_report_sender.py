"""An entry's talk with the nodes."""

import asyncio
import shutil
from functools import partial
from pathlib import Path
from typing import cast

from structlog.testing import capture_logs

from flightmode.model.web.entry import EntryOrders, EntryReport
from flightmode.parts.entry.haproxy.report_sender import EntryReportSender
from flightmode.pki import CertificateAuthority
from flightmode.pki.entry_certificates import issue_entry_certificate
from tests.integration.entry_bed import Node
from tests.wait import until


async def test_orders_arrive_while_another_node_is_silent(tmp_path: Path) -> None:
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    issue_entry_certificate(apps, cluster, "web1", tmp_path / "tls")
    silent, node, taken = Node(), Node(), list[EntryOrders]()
    silent.is_silent, node.orders = True, EntryOrders(7, 3)
    nodes = EntryReportSender(tmp_path / "tls", taken.append)
    async with (
        silent.serving(tmp_path / "silent", cluster, apps) as first,
        node.serving(tmp_path / "node", cluster, apps) as second,
    ):
        nodes.post_to_nodes((first, second), EntryReport("web1", obeys=2))
        await until(lambda: taken, equals=[node.orders])
        await nodes.close()
    assert node.reports == {"web1": EntryReport("web1", obeys=2)}


async def test_new_wishes_wake_the_entry_once_even_if_no_report_fetches_them(tmp_path: Path) -> None:
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    issue_entry_certificate(apps, cluster, "web1", tmp_path / "tls")
    node = Node()
    woken = list[int]()
    nodes = EntryReportSender(tmp_path / "tls", lambda _: None)
    async with node.serving(tmp_path / "node", cluster, apps) as url:
        for revision in (2, 3, 4, 4, 5):
            node.orders = EntryOrders(revision, revision)
            nodes.watch_wishes((url,), 3, partial(woken.append, revision))
            await asyncio.wait(nodes._waits.values())
        await nodes.close()
    assert woken == [4, 5]


async def test_the_witness_gets_reports_but_gives_no_orders(tmp_path: Path) -> None:
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    issue_entry_certificate(apps, cluster, "web1", tmp_path / "tls")
    witness, taken = Node(), list[EntryOrders]()
    witness.orders = EntryOrders(7, thumbprint="of another account")
    nodes = EntryReportSender(tmp_path / "tls", taken.append)
    async with witness.serving(tmp_path / "witness", cluster, apps) as url:

        def has_answered() -> bool:
            # A later report is only sent after the answer to the first one.
            count = len(witness.reports)
            nodes.post_to_nodes((url,), EntryReport(f"web{count}"), (url,))
            return count == 2

        await until(has_answered)
        await nodes.close()
    assert taken == []


async def test_unreadable_orders_are_logged_without_their_private_key(tmp_path: Path) -> None:
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    issue_entry_certificate(apps, cluster, "web1", tmp_path / "tls")
    node, taken = Node(), list[EntryOrders]()
    # The codec's error quotes a value of the wrong type.
    node.orders = EntryOrders(cast("int", "PRIVATE KEY"))
    nodes = EntryReportSender(tmp_path / "tls", taken.append)
    async with node.serving(tmp_path / "node", cluster, apps) as url:
        with capture_logs() as logged:
            nodes.post_to_nodes((url,), EntryReport("web1"))
            await until(lambda: logged)
        await nodes.close()
    assert (taken, [each["why"] for each in logged]) == ([], ["its answer can't be read"])
    assert "PRIVATE KEY" not in repr(logged)


async def test_a_report_uses_the_certificate_of_that_moment(tmp_path: Path) -> None:
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    node, tls = Node(), tmp_path / "tls"
    nodes = EntryReportSender(tls, lambda _: None)
    async with node.serving(tmp_path / "node", cluster, apps) as url:

        def count_problems(name: str) -> int:
            nodes.post_to_nodes((url,), EntryReport(name))
            return sum(each["log_level"] == "warning" for each in logged)

        with capture_logs() as logged:
            await until(lambda: count_problems("web0"), "the missing files are logged")
            issue_entry_certificate(apps, cluster, "web1", tls)
            await until(lambda: count_problems("web1") and "web1" in node.reports)
            shutil.rmtree(tls)
            issue_entry_certificate(CertificateAuthority.create("strangers"), cluster, "web1", tls)
            await until(lambda: count_problems("web1") > 1, "the open connection is not used again")
        await nodes.close()
