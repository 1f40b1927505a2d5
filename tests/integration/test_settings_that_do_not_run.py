"""Settings that PostgreSQL can parse but can't run with. These tests use real servers."""

from collections.abc import Mapping
from dataclasses import replace
from types import MappingProxyType

import psycopg
import pytest

from flightmode.errors import AgentOutdated, SettingsRefused
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.postgres import settings
from flightmode.postgres.conf.validate import find_conf_errors
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.settings import PostgresConfig
from tests.integration.postgres_server import Machine, Node

pytestmark = [pytest.mark.integration, pytest.mark.slow]

NOT_THERE = 'could not access file "not_there": No such file or directory'
NOTHING: Mapping[str, str] = MappingProxyType({})


async def judged(node: Node, **more: str) -> tuple[str, ...]:
    """Return PostgreSQL's errors about the node's settings with these added."""
    wanted = {**dict(node.config.parameters), **more}
    config = replace(node.config, parameters=tuple(wanted.items()))
    return await find_conf_errors(config, settings.render_conf(config, settings.ReplicationSettings(None, ()), 256))


async def test_what_it_could_not_run_with_is_refused_by_name(machine: Machine) -> None:
    ams = await machine.primary()
    assert await judged(ams) == ()
    assert await judged(ams, session_preload_libraries="auto_explain") == ()
    for name, value in (
        ("shared_preload_libraries", "auto_explain, not_there"),
        ("session_preload_libraries", "auto_explian"),
        ("local_preload_libraries", "not_there"),
        ("huge_pages", "on"),
        ("shared_buffers", "4000GB"),
        ("max_wal_senders", "0"),
        ("work_mem", "16 megs"),
    ):
        (told,) = await judged(ams, **{name: value})
        assert name in told, told
    assert list(ams.config.socket_dir.glob("judged.*")) == []


async def test_a_slot_that_is_there_keeps_what_it_needs(machine: Machine) -> None:
    ams = await machine.primary(parameters=(("wal_level", "logical"),))
    await ams.sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
    assert await judged(ams) == ()
    refusals = ('wal_level: it has to be "logical" while there are logical slots: cdc',)
    assert await judged(ams, wal_level="replica") == (refusals if machine.flavour.major < 19 else ())
    if machine.flavour.major < 18:
        assert await judged(ams, max_replication_slots="1") == (), "the origins' room holds slots"
        return
    (told,) = await judged(ams, max_replication_slots="1")
    assert told.startswith("max_replication_slots: 1 is too low")


def besides(node: Node, parameters: Mapping[str, str], reread: object = None) -> PostgresServer:
    """Return the `PostgresServer` of an agent that has these extra parameters."""
    wanted = {**dict(node.config.parameters), **parameters}
    config = replace(node.config, parameters=tuple(wanted.items()))
    return PostgresServer(config, reread)  # type: ignore[arg-type]


async def test_a_server_that_does_not_come_up_gets_its_old_settings_back(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.stop()
    path = ams.config.data_dir / "postgresql.conf"
    # The dry run doesn't read this file, so this is an error that only a real start shows.
    path.write_text(f"shared_preload_libraries = 'not_there'\n{path.read_text()}")
    ams.server = besides(ams, {"work_mem": "7MB"})
    await ams.launch(PostgresRole.PRIMARY)
    await ams.gone()
    seen = await ams.observe()
    assert seen.run is PostgresRunState.STOPPED
    assert seen.last_words == NOT_THERE
    path.write_text(path.read_text().partition("\n")[2])
    seen = await ams.start(PostgresRole.PRIMARY)
    refused = f"work_mem in flightmode.toml: PostgreSQL failed to start: {NOT_THERE}"
    assert seen.refused_settings == (refused,)
    assert await ams.sql("SHOW work_mem") != [("7MB",)]
    await ams.server.close()
    ams.server = besides(ams, {"work_mem": "7MB"})
    assert (await ams.observe()).refused_settings == (refused,), "the next agent says so too"
    await ams.server.apply_settings()
    assert await ams.sql("SHOW work_mem") == [("7MB",)], "a person has asked for it again"


async def test_what_alter_system_has_set_keeps_no_server_down(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("ALTER SYSTEM SET shared_preload_libraries = 'not_there'")
    await ams.sql("ALTER SYSTEM SET work_mem = '7MB'")
    await ams.stop()
    seen = await ams.start(PostgresRole.PRIMARY)
    assert seen.refused_settings == (f"shared_preload_libraries: {NOT_THERE}",)
    assert await ams.sql("SHOW work_mem") == [("7MB",)]
    await ams.sql("ALTER SYSTEM SET shared_preload_libraries = 'not_there'")
    with pytest.raises(SettingsRefused, match=NOT_THERE):
        await ams.server.apply_settings()
    await ams.server.apply_settings()


async def test_a_logical_slot_keeps_its_wal_level_whoever_has_taken_it_back(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    await ams.sql("ALTER SYSTEM SET wal_level = 'logical'")
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY)
    await ams.sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
    await ams.sql("ALTER SYSTEM RESET wal_level")
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY)
    level = "wal_level" if machine.flavour.major < 19 else "effective_wal_level"
    assert await ams.sql("SELECT current_setting(%s)", level) == [("logical",)]


async def test_corrected_settings_reach_a_server_that_lets_nobody_in(machine: Machine) -> None:
    ams = await machine.primary()
    conf = ams.config.data_dir / settings.CONF
    conf.write_text(f"{conf.read_text()}session_preload_libraries = 'auto_explian'\n")
    await ams.sql("SELECT pg_reload_conf()")
    await ams.server.close()
    with pytest.raises(psycopg.OperationalError, match="auto_explian"):
        await ams.sql("SELECT 1")
    again = besides(ams, NOTHING)
    assert "auto_explian" in (await ams.observe(again)).last_words
    ams.server = again
    await ams.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    assert await ams.sql("SHOW session_preload_libraries") == [("",)]


class Edited:
    """A `ConfigRereader` that returns the configuration of an edited flightmode.toml."""

    def __init__(self, config: PostgresConfig, *waits: str) -> None:
        self.config, self.waits = config, waits

    def __call__(self) -> PostgresConfig:
        return self.config


async def test_a_reload_reads_what_was_edited_and_says_what_it_can_t_take_up(
    machine: Machine,
) -> None:
    ams = await machine.primary()
    edited = replace(ams.config, parameters=(*ams.config.parameters, ("work_mem", "7MB")))
    again = besides(ams, NOTHING, Edited(edited))
    await again.apply_settings()
    assert await ams.sql("SHOW work_mem") == [("7MB",)]
    await again.close()
    again = besides(ams, NOTHING, Edited(ams.config, "timing"))
    with pytest.raises(AgentOutdated, match="timing"):
        await again.apply_settings()
    assert await ams.sql("SHOW work_mem") != [("7MB",)]
    await again.close()


async def test_a_bad_library_is_refused_by_a_reload_and_changes_nothing(machine: Machine) -> None:
    ams = await machine.primary()
    again = besides(ams, {"session_preload_libraries": "auto_explian"})
    with pytest.raises(SettingsRefused, match=r'session_preload_libraries.*"auto_explian"'):
        await again.apply_settings()
    assert await ams.sql("SHOW session_preload_libraries") == [("",)]
    await again.close()
