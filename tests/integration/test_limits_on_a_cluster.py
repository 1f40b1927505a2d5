"""On a running cluster, a sequence near its end reaches the phone, `status` and `preflight`."""

from pathlib import Path

import pytest

from tests.integration.flight_bed import flight_bed
from tests.integration.live_cluster import needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]


async def test_a_sequence_near_its_end_is_reported_until_the_next_leader_sees_the_fix(
    tmp_path: Path,
) -> None:
    async with flight_bed(tmp_path) as bed:

        async def remedies() -> list[str]:
            return [each["remedy"] for each in await bed.no_goes() if each["name"] == "limits"]

        async def rang() -> bool:
            return any("99% of the sequence public.ids" in x["message"] for x in bed.phones.messages)

        await until(remedies, "everything is measured, and lasts", 120, equals=[])
        await bed.live.cluster.run_sql_as_superuser("ams", "CREATE SEQUENCE ids AS int START 2147000000")
        await until(remedies, "NO-GO", 120, equals=["flightmode explain FM981"])
        await until(rang, "the phone rings")
        ran = await bed.live.types("status", "--strict")
        assert (ran.status, "FM981" in ran.out) == (1, True)
        await bed.live.done("switchover")
        await bed.live.cluster.run_sql_as_superuser("fra", "ALTER SEQUENCE ids AS bigint")
        await until(remedies, "the new leader has measured", 120, equals=[])
