"""Asks PostgreSQL whether it accepts new settings, before they are written.

One name that it does not know, and it takes up nothing of its files at a reload: neither whom to
follow nor for whom commits wait.  One value that it can't read, and it does not start.
"""

import os
from collections.abc import Iterable, Sequence
from functools import partial

from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.conf import dry_run
from flightmode.postgres.settings import PostgresConfig, least_of
from flightmode.postgres.system.threads import in_thread


async def refusals(
    config: PostgresConfig, conf_text: str, *, text_only: bool = False, altered: bool = True
) -> tuple[str, ...]:
    """What PostgreSQL has against this postgresql.conf, in its words; nothing: it would run.

    `text_only`: it has run with these settings here.  `altered`: together with what ALTER SYSTEM
    has set.  Raises PostgresCommandFailed: it ended
    without a word, which is no judgement, or takes too long; OSError.
    """
    asked = dry_run.Question(
        program=str(config.bin_dir / "postgres"),
        data_dir=str(config.data_dir),
        conf=conf_text,
        least=least_of(len(config.peers)),
    )
    judge = partial(
        dry_run.complaints,
        asked,
        user=(config.uid, config.gid) if os.geteuid() == 0 else None,
        under=config.socket_dir,
        text_only=text_only,
        altered=altered,
    )
    try:
        return tuple(await in_thread(judge))
    except dry_run.Silent as silent:
        raise PostgresCommandFailed(f"{config.name}: {silent}") from None


def in_files(rows: Iterable[Sequence[object]], waiting: Iterable[object]) -> tuple[str, ...]:
    """The same of a server that runs: of its files, without what only waits for a restart."""
    spared = set(waiting)
    # Of a setting that is in no file any more there is neither a name nor a place (guc-file.l).
    waits = 'parameter "{}" cannot be changed without restarting the server'
    removed = {waits.format(name) for name in spared}
    return tuple(
        f"{name}: {error} ({file}, line {line})" if name else f"{error} ({file}, line {line})"
        for file, line, name, error in rows
        if name not in spared and error not in removed
    )
