"""Without a failure, no client waits for a query of the proxy."""

from contextlib import ExitStack

import pytest

from tests.integration.proxy.replay.rig import ORDER, Rig, say

pytestmark = pytest.mark.slow


def test_nobody_waits_for_a_reading_of_the_catalog(rig: Rig) -> None:
    rig.create("CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'")
    rig.start(pool_size=2)
    with rig.server.connect() as direct, direct.transaction(), ExitStack() as stack:
        direct.execute("LOCK pg_policy")
        for _ in range(8):
            assert say(stack.enter_context(rig.wire()), ORDER, "SELECT one()")[1] == "1"
            rig.until_backends("wait_event_type = 'Lock'")
        for _ in range(2):
            say(stack.enter_context(rig.wire()), "BEGIN", ORDER)
        # The clients need the whole pool, so the reading gives way.
        rig.until_backends("usename = 'app'", 2)
