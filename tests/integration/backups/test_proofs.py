"""A standby that can't use the backup storage keeps a real cluster from being green."""

from pathlib import Path

import pytest

from flightmode.backups.pgbackrest.settings import PASSPHRASE
from flightmode.pki import write_private
from tests.integration.backups_setup import backed_up
from tests.integration.flight_bed import flight_bed
from tests.integration.live_cluster import needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(580), needs_servers]


async def test_a_standby_with_another_passphrase_is_a_finding_and_a_no_go(tmp_path: Path) -> None:
    async with flight_bed(tmp_path) as bed:

        async def list_findings() -> list[tuple[str, str]]:
            found = (await bed.live.status())["findings"]
            return [(x["code"], x["node"]) for x in found if x["code"] in ("FM625", "FM626")]

        async def is_green() -> bool:
            return "can survive any single failure" in (await bed.live.status())["headline"]

        await backed_up(bed.live)
        await until(is_green, "all nodes have their proofs", 120)
        (standby,) = (await bed.live.whole()).state.sync
        secret = bed.live.home(standby) / "secrets" / PASSPHRASE
        right = secret.read_text()
        write_private(secret, "another\n")
        await bed.restart_stewards(standby)
        await until(list_findings, "FM625", 180, equals=[("FM625", standby)])
        assert not await is_green()
        assert any("can't use the backup storage" in x["evidence"] for x in await bed.no_goes())
        write_private(secret, right)
        await bed.restart_stewards(standby)
        await until(is_green, "the proof succeeds again", 120)
        assert not any("FM62" in str(each) for each in bed.phones.messages)
