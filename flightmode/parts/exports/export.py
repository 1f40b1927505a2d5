"""Writes a plain SQL dump of one database to a file of the operator's machine."""

import asyncio
import os
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import IO, Final

from flightmode.errors import DatabaseNotMade, ExportFailed, HostUnreachable
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.database_url_and_shell import connect_to_primary
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.formatting import format_size
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.exports.dump_rewriter import ScriptRewriter, list_warnings
from flightmode.parts.exports.materialized_view_check import build_hash_script
from flightmode.parts.exports.source_database_properties import FACTS, ExportFacts, parse_facts
from flightmode.process import durable_write
from flightmode.provision.commands import psql_commands
from flightmode.remote.ssh import SshHost
from flightmode.remote.ssh_session import SshSession
from flightmode.shell_template import sh

_CHUNK: Final = 1 << 16
_GZIP: Final = 16 + zlib.MAX_WBITS
_PROGRESS_S: Final = 5.0
_HASHING_S: Final = 6 * 3600.0


async def export_database(
    cluster_dir: ClusterDir, database: str, path: Path, report: Report, *, overwrite: bool
) -> int:
    """Dump the database on the primary, and return the size of the file.

    The dump travels compressed.  So is the file, if the name ends in `.gz`.  Raises ExportFailed,
    HostUnreachable and related errors.
    """
    with write_file_atomically(path, overwrite=overwrite) as file, tempfile.TemporaryFile(dir=path.parent) as spool:
        async with connect_to_primary(cluster_dir) as host:
            try:
                answer = await SuperuserPsql(cluster_dir.config, host.name, host).query_json(
                    "settings", FACTS, database
                )
            except DatabaseNotMade as error:
                raise ExportFailed(error.message) from None
            facts = await _hash_views(cluster_dir, host, database, parse_facts(answer))
            for each in list_warnings(facts):
                report(Caution(each))
            command = psql_commands.pg_dump_command(cluster_dir.config, host.name, database, facts.encoding)
            process = await host.start_command(command)
            await receive_dump(process, file, report, ScriptRewriter(facts, spool), compressed=path.suffix == ".gz")
        return file.tell()


async def _hash_views(cluster_dir: ClusterDir, host: SshHost, database: str, facts: ExportFacts) -> ExportFacts:
    """Log in as each view's owner, because the planner can run the functions of its indexes."""
    hashes = dict[str, str]()
    lift = psql_commands.build_lift_script(cluster_dir.config, host.name)
    for owner in {each for each in facts.views.values() if each}:
        views = [name for name, each in facts.views.items() if each == owner]
        options = ("-XqAtw", "-vON_ERROR_STOP=1", "-f-")
        command = psql_commands.interactive_psql_command(cluster_dir.config, host.name, database, owner, options)
        script = (lift + build_hash_script(views, facts.path)).encode()
        ran = await host.run(command, stdin=script, within_s=_HASHING_S)
        if ran.status == 0:
            hashes.update(zip(views, ran.out.splitlines()[-len(views) :], strict=True))
    return replace(facts, view_hashes=hashes)


@contextmanager
def write_file_atomically(path: Path, *, overwrite: bool) -> Iterator[IO[bytes]]:
    """Write a file with mode 0600.  It gets its name only if the block succeeds."""
    try:
        if os.path.lexists(path) and not (overwrite and path.is_file()):
            what = "exists: choose another name, or add --overwrite"
            text = f"{path} {what if path.is_file() else 'is not a regular file'}"
            raise ExportFailed(text, hint=sh(t"ls -ld {path}"))
        with durable_write.replacing(path) as file:
            yield file
    except OSError as error:
        text = f"{path} can't be written: {error.strerror}"
        raise ExportFailed(text, hint=sh(t"df -h {path.parent}")) from None


async def receive_dump(
    process: SshSession, file: IO[bytes], report: Report, rewriter: ScriptRewriter, *, compressed: bool
) -> None:
    """Rewrite pg_dump's output.  Raises unless pg_dump has succeeded and all of it has arrived."""
    unpacker, told_s = zlib.decompressobj(_GZIP), time.monotonic()
    packer = zlib.compressobj(3, wbits=_GZIP)
    pack: Callable[[bytes], bytes] = packer.compress if compressed else bytes
    complaint = asyncio.ensure_future(process.stderr.read())
    try:
        while data := await _read_chunk(process):
            file.writelines(map(pack, rewriter.feed(unpacker.decompress(data))))
            if time.monotonic() - told_s > _PROGRESS_S:
                told_s = time.monotonic()
                report(f"{format_size(file.tell())} written")
        await process.wait_closed()
    except zlib.error as error:
        raise ExportFailed(f"the primary has sent something that is no dump: {error}") from None
    finally:
        process.close()
        (said,) = await asyncio.gather(complaint, return_exceptions=True)
    if process.returncode is None:
        raise HostUnreachable("lost the SSH connection, so no file was written")
    if process.returncode != 0 or not unpacker.eof:
        why = said.decode(errors="replace").strip() if isinstance(said, bytes) else ""
        raise ExportFailed(f"pg_dump failed: {why or 'its output is incomplete'}")
    file.writelines(map(pack, rewriter.close()))
    file.write(packer.flush() if compressed else b"")


async def _read_chunk(process: SshSession) -> bytes:
    try:
        return await process.stdout.read(_CHUNK)
    except OSError as error:
        raise HostUnreachable(f"lost the SSH connection, so no file was written: {error}") from None
