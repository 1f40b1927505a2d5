"""Asks PostgreSQL whether it accepts new settings, before they are written.

One unknown name makes a reload ignore all files, including the upstream and the sync names.  One
invalid value keeps the server from starting.
"""

import os
from collections.abc import Iterable, Sequence
from functools import partial

from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.conf import dry_run
from flightmode.postgres.settings import PostgresConfig, minimum_settings
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process.secrets_unix_group import hide_secrets
from flightmode.process.symlink_safe_path import GuardedPath


async def find_conf_errors(
    config: PostgresConfig, conf_text: str, *, text_only: bool = False, altered: bool = True
) -> tuple[str, ...]:
    """Return PostgreSQL's errors about this postgresql.conf.  Empty means that it would start.

    `text_only`: only parse the file, since these settings have worked here.  `altered`: include the
    ALTER SYSTEM settings.  Raises OSError, or PostgresCommandFailed if the check timed out or
    exited without a message.
    """
    asked = dry_run.Question(
        program=str(config.bin_dir / "postgres"),
        data_dir=str(config.data_dir),
        conf=conf_text,
        least=minimum_settings(len(config.peers)),
    )
    judge = partial(
        dry_run.complaints,
        asked,
        user=(config.uid, config.gid) if os.geteuid() == 0 else None,
        under=config.socket_dir,
        text_only=text_only,
        altered=altered,
        path_type=GuardedPath,
    )

    def judge_confined() -> list[str]:
        with hide_secrets() as confine:
            return judge(confine=confine)

    try:
        return tuple(await run_in_thread(judge_confined))
    except dry_run.Silent as silent:
        raise PostgresCommandFailed(f"{config.name}: {silent}") from None


def format_file_errors(rows: Iterable[Sequence[object]], waiting: Iterable[object]) -> tuple[str, ...]:
    """Format a running server's configuration errors, except settings that only await a restart."""
    spared = set(waiting)
    # A setting that was removed from all files is reported without name or place (guc-file.l).
    waits = 'parameter "{}" cannot be changed without restarting the server'
    removed = {waits.format(name) for name in spared}
    return tuple(
        f"{name}: {error} ({file}, line {line})" if name else f"{error} ({file}, line {line})"
        for file, line, name, error in rows
        if name not in spared and error not in removed
    )
