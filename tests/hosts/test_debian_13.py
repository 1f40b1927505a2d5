"""A cluster on Debian 13, which has PostgreSQL 17 and a newer Python than the operator."""

import asyncio

import pytest

from tests.hosts.machines import acknowledged, founder, missing, told, writing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(900),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


async def test_a_cluster_on_debian_13_gets_over_the_death_of_its_primary() -> None:
    with founder("trixie", bare=("ams",)) as me:
        me.begins()
        me.edits("postgres_major = 15", "postgres_major = 17")
        assert "the cluster is healthy" in me.does("provision").out
        me.make_database()
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 50)
                first = me.primary
                await asyncio.to_thread(me.hosts.machines[first].kill)
                await acknowledged(application, 50)
                await asyncio.to_thread(me.until_another_leads, first)
                await asyncio.to_thread(me.hosts.boot, first)
                await asyncio.to_thread(me.until_whole)
                end = await told(application)
        end.has_only_allowed_errors()
