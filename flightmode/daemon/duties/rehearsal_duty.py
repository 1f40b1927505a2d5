"""Builds the duty `rehearsal`, for one storage or two."""

from flightmode.backup.stanza_naming import list_earlier_stanzas
from flightmode.config import Config, locations_of
from flightmode.config.derived.backup_places import name_storage
from flightmode.daemon.factories import archive_config, postgres_config, second_archive_config
from flightmode.errors import ConfigError
from flightmode.model.backups.backup_archive import REHEARSAL_DUTY, RehearsalRequest
from flightmode.model.postgres.old_data import REHEARSAL_LEAST_FREE
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.pgbackrest_settings import ArchiveConfig
from flightmode.repository.stanza_ancestry_file import read_full_ancestry
from flightmode.steward.backups.restore_rehearsal import RehearsalDuty
from flightmode.steward.backups.second_rehearsal import AlternatingRehearsals
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.store import codec, keys
from flightmode.store.port import Store


def build_rehearsal_duty(config: Config, node: str, store: Store) -> Duty:
    """Build it.  Raises like `archive_config`."""
    room, every_s = locations_of(config, node).restored_dir, config.backup.rehearse_every_days * 86400
    scratch = ScratchServer(
        postgres_config(config, node), room.with_name(f"{room.name}.rehearsal"), REHEARSAL_LEAST_FREE
    )

    def build_one(storage: ArchiveConfig) -> RehearsalDuty:
        archive = PgBackRest(storage)

        def list_old_versions() -> list[PgBackRest]:
            stanzas = list_earlier_stanzas(read_full_ancestry(storage))
            return [archive.read_only_client(each, scratch.data_dir) for each in stanzas]

        return RehearsalDuty(archive, scratch, every_s, list_old_versions)

    async def read_request() -> RehearsalRequest | None:
        key = keys.duty_request(config.cluster.name, REHEARSAL_DUTY)
        return codec.load_from_snapshot(RehearsalRequest, await store.read(key), key)

    first = build_one(archive_config(config, node))
    try:
        second = second_archive_config(config, node)
    except ConfigError:
        # This node's proof of the second storage reports the missing key.
        second = None
    if second is None:
        return Duty(REHEARSAL_DUTY, DutyPlacement.STANDBY, 15.0, first.work)
    both = AlternatingRehearsals(first, build_one(second), name_storage(second.place), every_s, read_request)
    return Duty(REHEARSAL_DUTY, DutyPlacement.STANDBY, 15.0, both.work)
