"""Builds the steward's duty `staging`."""

import os
from collections.abc import Iterator
from pathlib import Path

from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.model.backups.staging_copy_record import SOCKET
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.hooks import StewardHooks, StewardSetup


def _build_duties(setup: StewardSetup) -> Iterator[Duty]:
    if not setup.has_database:
        return
    from flightmode.parts.staging.steward.copy_lifetime_duty import EVERY_S, NAME, StagingDuty, StagingRecordFile
    from flightmode.parts.staging.steward.start_stop_copy import StagingCopyRunner

    server, room = setup.postgres_config(), locations_of(setup.config, setup.node).staging_dir
    user = setup.config.postgres.staging_user
    needs_systemd = user != server.user and os.geteuid() != 0
    copy = StagingCopyRunner(room, server.bin_dir, Path(SOCKET) if needs_systemd else None)
    keep = StagingDuty(copy, StagingRecordFile(room, (server.uid, server.gid)), user, SystemClock().wall_s)
    yield Duty(NAME, DutyPlacement.EVERYWHERE, EVERY_S, keep.work, alone=keep.run_without_etcd, close=keep.stop_copy)


HOOKS = StewardHooks(_build_duties)
