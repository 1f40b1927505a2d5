"""Deputies may pause the cluster for one hour in any six."""

from tests.unit.api.deputy_pauses_setup import HOUR_S, Node


async def test_deputies_may_pause_for_one_hour_in_any_six() -> None:
    node = Node()
    assert (await node.pauses("deputy.anna")).status == 202
    node.face.passed_s = 1.5 * HOUR_S
    for who in ("deputy.anna", "deputy.bo"):
        refused = await node.pauses(who, 60.0)
        told = refused.json["error"]
        assert (refused.status, told["code"]) == (403, "FM501")
        assert "deputy.anna did so 90 min ago" in told["message"]
        assert "The next pause is allowed at 14:00 UTC, in 4 h. If it can't wait, call Jo" in (told["message"])
    node.face.passed_s = 6 * HOUR_S
    assert (await node.pauses("deputy.bo")).status == 202, "a refusal is no pause"


async def test_the_owner_may_pause_at_any_time_and_that_does_not_count() -> None:
    node = Node()
    for who in ("operator", "operator", "deputy.anna", "operator"):
        assert (await node.pauses(who)).status == 202, who
