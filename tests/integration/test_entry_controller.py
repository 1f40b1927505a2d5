"""Which orders an entry's controller follows, and whom it tells, with real HAProxy."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from chaos.entries import DOMAIN
from flightmode.errors import HaproxyRefuses
from flightmode.model.web.entry import EntryOrders, EntryRequests, MachineDrain, MaintenanceMode
from flightmode.model.web.floating_address import OWN_HOOK, FloatingSettings
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.rules.orders import LOWER_AFTER_S
from flightmode.pki import CertificateAuthority
from tests.integration.entry_bed import Node, bed_of, controller_of
from tests.wait import WAIT_S, until


async def test_a_node_that_lags_undoes_no_drain_also_after_a_restart(tmp_path: Path) -> None:
    now_s, older = 0.0, EntryOrders(6, 2, EntryRequests())
    async with bed_of(tmp_path, 1) as bed:
        first, restarted = (controller_of(bed.entries["web1"], lambda: now_s) for _ in range(2))
        first.accept_orders(EntryOrders(9, 7, EntryRequests((MachineDrain("web1", app_only=True),))))
        for controller in (first, restarted):
            await controller.reconcile_once()
            controller.accept_orders(older)
            report = await controller.reconcile_once()
            assert (report.obeys, report.apps[0].is_drained) == (7, True)

        # A new etcd counts from 1 again.
        now_s += LOWER_AFTER_S
        restarted.accept_orders(older)
        report = await restarted.reconcile_once()
        assert (report.obeys, report.apps[0].is_drained) == (2, False)


@pytest.mark.slow
async def test_a_failed_reload_waits_and_a_certificate_may_lack_a_new_domain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0.0
    # The clock jumps, so two slow answers of nginx would count as a long silence.
    monkeypatch.setattr("flightmode.parts.entry.haproxy.nginx_watch.SILENT_S", 3600)
    async with bed_of(tmp_path, 1, has_own_certificate=False) as bed:
        controller = controller_of(bed.entries["web1"], lambda: now_s)
        bed.ship("web1", domains=(DOMAIN, f"new.{DOMAIN}"))
        controller.accept_orders(EntryOrders(1, 1, pem=bed.entries.certificate().decode()))
        with monkeypatch.context() as patch:
            patch.setattr(HaproxyMaster, "reload", reload := AsyncMock(side_effect=HaproxyRefuses("no")))
            for _ in range(2):
                report = await controller.reconcile_once()
                assert (report.problem, report.fingerprint) == ("no", "")
                now_s += 60
        assert reload.await_count == 1

        now_s += 300
        report = await controller.reconcile_once()
        assert (report.problem, bool(report.fingerprint)) == ("", True)
        assert 0 < (report.begins_wall_s or 0) < (report.ends_wall_s or 0)


@pytest.mark.slow
async def test_the_daemon_reports_to_every_node_and_announces_its_route(tmp_path: Path) -> None:
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    without_etcd, node = Node(), Node()
    revision = node.wish(EntryRequests(maintenance=MaintenanceMode()))
    anycast = FloatingSettings("127.0.0.9", "own", is_anycast=True, within_s=WAIT_S)
    async with (
        without_etcd.serving(tmp_path / "first", cluster, apps) as first,
        node.serving(tmp_path / "second", cluster, apps) as second,
    ):
        options = {"nodes": (first, second), "cluster": cluster, "apps": apps}
        async with bed_of(tmp_path, 1, options, floating=anycast) as bed:
            entry = bed.entries["web1"]
            (entry.directory / OWN_HOOK).write_text('#!/bin/sh\ntest "$1" = announce\n')
            (entry.directory / OWN_HOOK).chmod(0o700)
            entry.start_controller()

            def heard() -> list[tuple[int, bool | None]]:
                reports = (*without_etcd.reports.values(), *node.reports.values())
                return [(each.obeys, each.announces) for each in reports]

            await until(heard, equals=[(revision, True)] * 2)
            assert (await bed.ask("web1")).status == 503
