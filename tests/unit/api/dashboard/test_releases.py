"""What the page says about the releases, to whom, and which orders it offers."""

import json
import re
from dataclasses import replace

import pytest

from flightmode.health.facts import ExpectedReporters
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import (
    DeployResult,
    OrderError,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from tests.unit.api.dashboard.node import DEPUTY, ESCAPED, MARKUP, Node
from tests.unit.views import WALL_S

DEPLOYED = ReleasesRecord(deploys=DeployRecord(history=("one", "two", "three")), deployed="three")
RESTARTS = [{"kind": "restart", "process": "web"}, {"kind": "restart", "process": "worker-mail"}]
ROLLBACK = {"kind": "rollback", "release": "two", "during_flight": True}
ORDER = ReleaseOrder(OrderRequest("a", OrderKind.ROLLBACK, "two"), DEPUTY, WALL_S)


async def render_card(record: ReleasesRecord, by: str | None = DEPUTY) -> str:
    node = Node(expected=ExpectedReporters(app_machines=("web",), workers=("mail",)))
    await ReleaseRecords(node.store, "main").update(lambda _: record)
    return (await node.parts(by=by))["releases"]


def list_requests(html: str) -> list[object]:
    return [json.loads(body) for body in re.findall("data-body='(.*?)'", html)]


@pytest.mark.parametrize("by", [DEPUTY, "operator"])
async def test_the_rollback_names_the_release_that_the_page_shows(by: str) -> None:
    html = await render_card(DEPLOYED, by)
    assert re.findall("<code>(.*?)</code>", html) == ["three", "two"]
    assert list_requests(html) == [*RESTARTS, ROLLBACK]


async def test_a_stranger_and_a_cluster_without_an_application_get_no_card() -> None:
    assert await render_card(DEPLOYED, by=None) == ""
    assert (await Node().parts())["releases"] == ""


@pytest.mark.parametrize(
    "record",
    [
        ReleasesRecord(),
        ReleasesRecord(deploys=DeployRecord(history=("one",)), deployed="one"),
        replace(DEPLOYED, deploys=DeployRecord(history=("one", "two"))),
    ],
)
async def test_no_rollback_is_offered_without_a_previous_release_or_after_a_rollback(record: ReleasesRecord) -> None:
    assert list_requests(await render_card(record)) == RESTARTS


@pytest.mark.parametrize("kind", list(OrderKind))
async def test_an_open_order_is_no_success_and_only_a_catch_up_leaves_the_buttons(kind: OrderKind) -> None:
    html = await render_card(replace(DEPLOYED, order=replace(ORDER, request=replace(ORDER.request, kind=kind))))
    assert f"Ordered by {DEPUTY}" in html
    assert "green" not in html
    assert bool(list_requests(html)) == (kind is OrderKind.CATCH_UP)


@pytest.mark.slow
async def test_the_last_outcome_is_shown_as_text() -> None:
    done = OrderOutcome(ORDER, WALL_S, DeployResult(("web",)))
    failed = OrderOutcome(replace(ORDER, by=MARKUP), WALL_S, error=OrderError("FM800", MARKUP), seen=MARKUP)
    html = await render_card(replace(DEPLOYED, outcomes=(failed, done)))
    assert "Rollback to two: done" in html
    html = await render_card(replace(DEPLOYED, outcomes=(done, failed)))
    assert "Rollback to two: failed" in html
    assert "green" not in html
    assert html.count(ESCAPED) == 3
    assert MARKUP not in html
