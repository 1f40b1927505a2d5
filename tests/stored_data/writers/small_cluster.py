"""What the writers of backups and WAL share: a small cluster, and batches of 200 rows."""

import json
import subprocess


async def shrink(primary):
    """Drop template0, which is a third of a backup."""
    await primary.sql("ALTER DATABASE template0 IS_TEMPLATE false")
    await primary.sql("DROP DATABASE template0")


async def write_batch(primary, batch):
    """Commit a batch, and return a moment after that."""
    await primary.sql("INSERT INTO orders SELECT %s, generate_series(1, 200)", batch)
    ((now,),) = await primary.sql("SELECT extract(epoch FROM clock_timestamp())::float8")
    return float(now)


async def back_up(primary, archive, kind):
    """Take a backup, and return the name of a segment that is not after its first."""
    await primary.sql("SELECT pg_switch_wal()")
    await primary.sql("CHECKPOINT")
    ((name,),) = await primary.sql("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    await archive.prepare()
    await archive.back_up(kind)
    return name


async def push_wal(primary, first, push):
    """End the current segment, and store the WAL since the segment `first`.  The WAL of `initdb` is left out."""
    ((last,),) = await primary.sql("SELECT pg_walfile_name(pg_switch_wal())")
    wal = primary.config.data_dir / "pg_wal"
    for path in [*wal.glob("*.history"), *sorted(wal.glob("?" * 24))]:
        if path.suffix == ".history" or first[8:] <= path.name[8:] <= last[8:]:
            await push(path)


async def use_all_origins(primary, names):
    """Leave WAL that mentions each replication origin, as that time's stewards and proxies did."""
    await primary.sql("SELECT pg_replication_origin_create(name) FROM unnest(%s::text[]) AS name", list(names))
    await primary.sql("SELECT pg_replication_origin_advance(roname, '0/1') FROM pg_replication_origin")


def save_folder(folder, path, facts):
    """Write `NAME.tar.xz`, and beside it `NAME.json` with what a test must know."""
    subprocess.run(["tar", "--create", "--xz", "--file", f"{path}.tar.xz", "--directory", folder, "."], check=True)
    path.with_suffix(".json").write_text(json.dumps(facts) + "\n")
