"""Carries the logs of an old witness to the new primary, as a stream through this machine.

The logs are encrypted, and the restore proves them.  The witness is not trusted, so its archive is
never unpacked: only regular files with a store's names pass, under headers that are written here.
"""

import asyncio
import re
import tarfile
from pathlib import Path
from typing import Final

from flightmode.errors import WitnessWalUnavailable
from flightmode.errors.base import ErrorCase
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.program_files import render_program
from flightmode.remote.ssh import SshHost
from flightmode.shell_template import sh

_NAME: Final = re.compile(r"wal(\.of-[0-9T]+)?/[0-9]{10}/(header\.json|[0-9A-F]{16}\.pieces)")
_PATIENCE_S: Final = 30.0
_LEAST_BYTES_PER_S: Final = 100_000
_CHUNK_BYTES: Final = 1 << 18
_FILE_BYTES: Final = 1 << 14
"""What each file counts beyond its content, for its inode and its directories."""
_SHARE_OF_DISK: Final = 4
"""The copy may take a quarter of the free space."""


def list_carried_stores(carried_dir: Path) -> list[Path]:
    """Return the stores that were carried to this machine, the newest first."""
    return [*carried_dir.glob("wal"), *sorted(carried_dir.glob("wal.of-*"), reverse=True)]


async def carry_witness_store(
    witness: SshHost, store_dir: Path, primary: SshHost, carried_dir: Path, *, needs_all: bool = False
) -> str:
    """Replace `carried_dir` on the primary, and return a line that says what it has.

    The stores that were moved aside come too, so a repeated run finds the same WAL.  Raises
    WitnessWalUnavailable, and then keeps the copy of an earlier run.  Also raises HostUnreachable.
    """
    draft = f"{carried_dir}.unfinished"
    made = await primary.run(sh(t"rm -rf {draft} && mkdir {draft} && df --output=avail -B1 {draft} | tail -n 1"))
    if made.status != 0 or not made.out.strip().isdigit():
        raise WitnessWalUnavailable(f"{primary.name} can't take it: {made.err.strip()}")
    try:
        most_bytes = int(made.out) // _SHARE_OF_DISK
        files, is_whole = await _stream_files(witness, _render_pack(store_dir), primary, draft, most_bytes)
        if not files and is_whole:
            raise WitnessWalUnavailable("it has none", case=ErrorCase.NO_WAL)
        if not files or (needs_all and not is_whole):
            raise WitnessWalUnavailable(f"{primary.name} has no room for it")
        move = render_durable_move(sh(t"{draft}"), sh(t"{carried_dir}"), is_tree=True)
        moved = await primary.run(sh(t"rm -rf {carried_dir} && {move:raw}"))
        if moved.status != 0:
            raise WitnessWalUnavailable(f"{primary.name} can't keep it: {moved.err.strip()}")
    finally:
        await primary.run(sh(t"rm -rf {draft}"))
    rest = "" if is_whole else f", but only the first {most_bytes / 1e6:.0f} MB: there is no room for more"
    return f"copied the WAL of {witness.name} to {primary.name}{rest}"


def _render_pack(store_dir: Path) -> str:
    """Return a command that prints the logs as a tar archive, with the newest of each store first.

    The earlier ones count too: a new term's log is empty at first, and then has to catch up.
    """
    return render_program(__file__, "pack_witness_store.sh", state_dir=store_dir.parent, ten_digits="[0-9]" * 10)


async def _stream_files(witness: SshHost, pack: str, primary: SshHost, draft: str, most_bytes: int) -> tuple[int, bool]:
    """Return the number of the files that have arrived, and whether those are all."""
    sender = await witness.start_command(pack)
    try:
        receiver = await primary.start_command(sh(t"tar --no-same-owner -xmf - -C {draft}"))
        try:
            async with asyncio.timeout(_PATIENCE_S) as limit:
                files, is_whole = await _filter_archive(sender.stdout, receiver.stdin, most_bytes, limit)
                await receiver.finish()
                if receiver.returncode != 0:
                    raise WitnessWalUnavailable(f"{primary.name} can't write it")
        finally:
            receiver.close()
    except TimeoutError:
        raise WitnessWalUnavailable("it does not arrive in time") from None
    except (OSError, EOFError, tarfile.HeaderError) as failure:
        raise WitnessWalUnavailable(f"the copy broke off: {failure}") from None
    finally:
        sender.close()
    return files, is_whole


async def _filter_archive(
    source: asyncio.StreamReader, sink: asyncio.StreamWriter, most_bytes: int, limit: asyncio.Timeout
) -> tuple[int, bool]:
    """Pass on the files of a store.  Raises WitnessWalUnavailable at anything else."""
    files = used = 0
    while any(block := await source.readexactly(tarfile.BLOCKSIZE)):
        given = tarfile.TarInfo.frombuf(block, "ascii", "replace")
        if given.type != tarfile.REGTYPE or given.size < 0 or not _NAME.fullmatch(given.name):
            raise WitnessWalUnavailable(f"{given.name!a} is no file of a store")
        if (used := used + given.size + _FILE_BYTES) > most_bytes:
            break
        member = tarfile.TarInfo(given.name)
        member.size, member.mode = given.size, 0o600
        sink.write(member.tobuf())
        left = -(-given.size // tarfile.BLOCKSIZE) * tarfile.BLOCKSIZE
        while left:
            chunk = await source.readexactly(min(left, _CHUNK_BYTES))
            sink.write(chunk)
            await sink.drain()
            left -= len(chunk)
            soonest_s = (limit.when() or 0.0) + len(chunk) / _LEAST_BYTES_PER_S
            limit.reschedule(min(soonest_s, asyncio.get_running_loop().time() + _PATIENCE_S))
        files += 1
    sink.write(bytes(2 * tarfile.BLOCKSIZE))
    return files, used <= most_bytes
