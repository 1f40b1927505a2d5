"""The whole installation: `provision` builds the wheel and sets up four bare hosts.

The other stories start from hosts that have the packages, and from binaries that are already built.
"""

import asyncio

import pytest

from tests.hosts.machines import acknowledged, bare_founder, missing, told, writing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


async def test_one_command_makes_a_cluster_that_gets_over_the_death_of_its_primary() -> None:
    with bare_founder() as me:
        me.begins()
        said = me.does("provision", within_s=1500).out
        assert "the cluster is healthy" in said
        assert "no probe was possible" not in said
        me.make_database()
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 50)
                first = me.primary
                await asyncio.to_thread(me.hosts.machines[first].kill)
                await acknowledged(application, 50)
                await asyncio.to_thread(me.until_another_leads, first)
                end = await told(application)
        end.has_only_allowed_errors()
