"""Which replaced data directories are deleted, after real clones."""

import pytest

from flightmode.model.postgres.old_data import CloneSource, OldDataFate
from flightmode.postgres.datadir.relocate_tablespaces import read_tablespace_dirs
from flightmode.postgres.datadir.replaced_dirs import ReplacedDirUpkeep, describe_replaced_dirs
from tests.integration.postgres_server import Machine
from tests.integration.tablespaces_setup import space

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


async def test_only_untouched_data_with_a_proof_is_deleted(machine: Machine) -> None:
    ams = await machine.primary()
    await space(ams, "fast")
    fra = await machine.standby("fra", ams)
    await fra.stop()
    await ams.no_walsenders()
    await fra.server.clone("ams", lambda *_: OldDataFate.OUTDATED)
    live, upkeep = fra.config.data_dir, ReplacedDirUpkeep(fra.config)
    ((system,),) = await ams.sql("SELECT system_identifier::text FROM pg_control_system()")
    (old,) = live.parent.glob("data.old-*")
    (own,), (shared,) = read_tablespace_dirs(old).values(), read_tablespace_dirs(live).values()
    (old / "pg_tblspc" / "1").symlink_to(shared)

    def at_100(source: CloneSource) -> float:
        assert (source.system_identifier, source.timeline) == (system, 1)
        return 100.0

    upkeep.expire(lambda _: None, 200.0)
    upkeep.expire(at_100, 99.0)
    (told,) = describe_replaced_dirs(live)
    assert (told.path, told.expires_wall_s) == (str(old), 100.0)
    assert (told.size_bytes or 0) > 20e6

    control = old / "global" / "pg_control"
    sound = control.read_bytes()
    control.write_bytes(sound[::-1])
    upkeep.expire(at_100, 200.0)
    control.write_bytes(sound)
    renamed = old.rename(old.with_name(f"{old.name}-keep"))
    await ams.no_walsenders()
    await fra.server.clone("ams", lambda *_: OldDataFate.KEPT)
    upkeep.expire(at_100, 200.0)
    assert [each.expires_wall_s for each in describe_replaced_dirs(live)] == [None, None]

    (unproven,) = {*live.parent.glob("data.old-*")} - {renamed}
    unproven = unproven.rename(unproven.with_name("data.old-unproven"))
    renamed.rename(old)
    upkeep.expire(at_100, 200.0)
    assert list(live.parent.glob("data.old-*")) == [unproven]
    assert (any(own.iterdir()), any(shared.iterdir())) == (False, True)
