"""Fetches the witness's WAL as whole segments."""

import json
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from flightmode.errors import ProgramMissing, WitnessWalUnavailable
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.witness_wal import PROGRAM, FetchedWal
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
    try:
        argv = [str(find_program()), "fetch", *source, *keys, "--into", str(into), "--from", str(int(begin))]
        result = await run_program(argv, {})
    except (OSError, ProgramMissing) as failure:
        raise WitnessWalUnavailable(f"can't fetch the witness's WAL: {failure}") from None
    if result.status != 0:
        why = result.complaint.strip().removeprefix(f"{PROGRAM}: ") or f"exit status {result.status}"
        raise WitnessWalUnavailable(f"can't fetch the witness's WAL: {why}")
    told = json.loads(result.output)
    return FetchedWal(**{**told, "begin": Lsn(told["begin"]), "end": Lsn(told["end"])})
