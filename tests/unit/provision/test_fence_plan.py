"""Tests when `provision` replaces the fence, which restarts PostgreSQL."""

from dataclasses import replace

from flightmode.provision.plan import plan_host_steps
from tests.unit.provision.plan_setup import AGENT, CONFIG, NOW_S, RELEASE, SENDER, STEWARD, done, planned, want


def test_a_fence_is_replaced_only_when_that_is_asked_for_and_after_everything_else() -> None:
    host = want("ams")
    old = replace(done(host), fence="0.0.9-old", release="0.0.9-old")
    assert not any("fence" in step.title for step in planned("ams", old).steps)
    steps = plan_host_steps(CONFIG, host, old, RELEASE, NOW_S, fence_too=True).steps
    assert [step.title for step in steps] == [
        f"install {RELEASE}",
        AGENT,
        STEWARD,
        SENDER,
        "restart PostgreSQL under a new fence",
    ]
    new = replace(done(host), fence=RELEASE)
    assert plan_host_steps(CONFIG, host, new, RELEASE, NOW_S, fence_too=True).steps == ()


def test_a_fence_is_replaced_if_it_is_older_than_the_heartbeat_key() -> None:
    host = want("ams")
    facts = replace(done(host), fence=RELEASE, written_s={"/etc/flightmode/secrets/heartbeat": 9.0})
    for began_s, count in ((8.0, 1), (10.0, 0)):
        facts = replace(facts, began_s={"flightmode-fence.service": began_s})
        assert len(plan_host_steps(CONFIG, host, facts, RELEASE, NOW_S, fence_too=True).steps) == count
