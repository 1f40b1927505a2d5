"""Fetches the witness's WAL as whole segments."""

import json
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from flightmode.errors import ProgramMissing, WitnessWalUnavailable
from flightmode.model.backups.witness_wal import PROGRAM, FetchedWal, ListedLog
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.process import run_program


def find_program() -> Path:
    """Return the program beside this interpreter, else on the PATH.  Raises ProgramMissing."""
    found = shutil.which(PROGRAM, path=Path(sys.executable).parent) or shutil.which(PROGRAM)
    if found is None:
        raise ProgramMissing(f"the program {PROGRAM} is not installed", hint=f"which {PROGRAM}")
    return Path(found)


async def fetch_wal(source: Sequence[str], secrets: Sequence[Path], into: Path, begin: Lsn = NOWHERE) -> FetchedWal:
    """Write the newest log into the new directory `into`, from the segment with `begin` on.

    The files have PostgreSQL's names, and belong to the caller.  Zeros fill the last segment.  Any
    of `secrets` may be the log's.  The program gives up on a witness that is silent for 15 s.

    Raises WitnessWalUnavailable.  The caller removes `into`, also after an error.
    """
    keys = (word for path in secrets for word in ("--secret-file", str(path)))
    told = json.loads(await _run_command("fetch", *source, *keys, "--into", str(into), "--from", str(int(begin))))
    return FetchedWal(**{**told, "begin": Lsn(told["begin"]), "end": Lsn(told["end"])})


async def list_logs(source: Sequence[str]) -> list[ListedLog]:
    """Return the witness's logs, the oldest first.  Raises WitnessWalUnavailable."""
    logs = json.loads(await _run_command("list", *source))["logs"]
    return [
        ListedLog(
            x["log"],
            x["system_identifier"],
            x["timeline"],
            Lsn(x["begin"]),
            Lsn(x["end"]),
            x.get("diverged") is not False,
        )
        for x in logs
    ]


async def check_tail(source: Sequence[str], secret: Path, log: ListedLog, fork: Lsn) -> bool:
    """Whether the log may have a whole record after `fork`.  Raises WitnessWalUnavailable.

    If it has none, the witness is told so, and no longer keeps the log for that tail.
    """
    arguments = (*select_log(source, log), "--secret-file", str(secret), "--fork", str(int(fork)))
    return bool(json.loads(await _run_command("check-tail", *arguments))["may_have_record"])


def select_log(source: Sequence[str], log: ListedLog) -> list[str]:
    """Return a source from which `fetch_wal` reads only this log."""
    return [*source, "--log", str(log.number)]


async def _run_command(*arguments: str) -> str:
    try:
        result = await run_program([str(find_program()), *arguments], {})
    except (OSError, ProgramMissing) as failure:
        raise WitnessWalUnavailable(f"can't fetch the witness's WAL: {failure}") from None
    if result.status != 0:
        why = result.complaint.strip().removeprefix(f"{PROGRAM}: ") or f"exit status {result.status}"
        raise WitnessWalUnavailable(f"can't fetch the witness's WAL: {why}")
    return result.output
