"""Checks that the product writes files only with `process/durable_write.py` and `model/hosts/durable_shell.py`."""

import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "flightmode"
WRITE = re.compile(
    r"os\.f(data)?sync\(|os\.(replace|rename)\(|\.write_(text|bytes)\(|shutil\.(copy(2|file|tree)?|move)\(|mkstemp\("
    r'|open\((.*, )?"([wxa]b?\+?|r\+b?)"|\.replace\([\w./ ]+\)'
    r"""|mv(?<!\wmv) [-"{@$./]|"mv"|sed -i|sync(?<!\wsync) (-f|["'/{@])"""
)
WORDS = ("sync(", "sync ", ".replace(", ".rename(", ".write_", "shutil.", "mkstemp", "open(", "mv", "sed -i")
"""Each match has one of these, which are much faster to find."""
RENAME = re.compile(r"\.rename(?<!durable_write\.rename)\((?!\))")

EXCEPTIONS = {
    "in memory: /proc, /run, a pipe or a memfd": {
        "machine/count_tasks.py": 2,
        "machine/home_scan.py": 2,
        "machine/layer_scan.py": 2,
        "parts/app/machines/health_check.py": 1,
        "parts/app/workers/provision/worker_exit_lease.sh": 1,
        "parts/app/workers/provision/monitoring.py": 1,
        "parts/app/workers/boot_hold.py": 1,
        "parts/app/migration/hold.py": 1,
        "parts/entry/haproxy/request_hold.py": 1,
        "parts/app/workers/lease_deadline_file.py": 2,
        "provision/adopt/start_cutover.sh": 1,
        "provision/packages/post_apt_hook.sh": 1,
        "provision/steps/proxy_takeover_relay.py": 2,
        "provision/service_probes/try_service_logins.py": 1,
        "remote/input_feeder.py": 1,
        "witness_wal/order_files.py": 3,
    },
    "a log or a lock": {
        "agent/journal_file.py": 1,
        "daemon/staging_runner.py": 1,
        "parts/drills/fault/ledger.py": 2,
        "parts/entry/haproxy/access_log_files.py": 3,
        "parts/imports/operations/dispatch_import_request.py": 2,
        "parts/history/recorder/writer.py": 1,
    },
    "scratch that nothing reads after a boot": {
        "agent/other_copies.py": 1,
        "machine/disk_write_meter.py": 1,
        "operations/backups/fetch_witness_log.py": 1,
        "operations/nodes/cluster_move_precheck.py": 1,
        "parts/app/release/image/build_image.py": 1,
        "parts/app/machines/run_image.py": 7,
        "parts/app/machines/make_user_namespace.py": 1,
        "parts/app/machines/run_in_network.py": 1,
        "parts/app/release/image/build_context.py": 2,
        "parts/app/release/source/wheel_survey.py": 3,
        "parts/app/release/check/probe/main.py": 2,
        "parts/app/workers/replace_workers.py": 3,
        "parts/dashboard/operations/local_server.py": 1,
        "parts/imports/postgres/dump_archive.py": 2,
        "parts/imports/postgres/locales.py": 1,
        "parts/undo/repair/repaired_keys.py": 1,
        "parts/undo/repair/throwaway_copy.py": 3,
        "pki/site_certificate_pinning.py": 1,
        "postgres/conf/dry_run.py": 1,
        "postgres/health/page_checksums.py": 1,
        "postgres/proxy_library/headers.py": 2,
        "postgres/restore/scratch_server.py": 1,
        "postgres/restore/serve_restore_command.py": 2,
        "postgres/wal/tablespace_records.py": 1,
        "provision/release/download_dependency_wheels.py": 1,
        "remote/ssh_master.py": 2,
    },
    "a cache that is checked whenever it is read": {"parts/app/release/image/layer_cache.py": 4},
    "a report that can be made again": {
        "parts/history/bundle/archive.py": 1,
        "parts/history/operations/incident.py": 1,
        "parts/history/operations/publish_status_page.py": 1,
    },
    "flushed later, before anything depends on it": {
        "parts/app/release/image/load_image.py": 5,
        "parts/app/release/source/reuse_bytecode.py": 1,
        "parts/app/deploy/store/archives.py": 1,
        "parts/cache/repair_data_files.py": 2,
        "postgres/datadir/swap_in_restored_dir.py": 5,
        "postgres/datadir/system_identifier.py": 1,
        "postgres/major_upgrade/carry_over_logical_slots.py": 1,
        "postgres/major_upgrade/pack_files_for_standby.py": 2,
        "postgres/proxy_library/build.py": 2,
        "postgres/restore/sequence_files.py": 1,
        "postgres/proxy_library/private_copy.py": 1,
        "postgres/system/durable_file_operations.py": 3,
        "postgres/wal/add_to_standby.py": 1,
        "postgres/wal/fetch_from_backup.py": 1,
        "provision/commands/rename_together.py": 1,
        "provision/steps/witness_wal_units.py": 1,
    },
    "flushes by itself, where our module is not installed": {
        "parts/app/release/static/static_store.py": 4,
        "remote/detached_runner.py": 7,
        "backups/pgbackrest/sftp.py": 2,
        "backups/pgbackrest/files.py": 1,
    },
    "a file in memory": {"pki/tls_contexts.py": 1},
    "a hint for the user": {"postgres/adopt/obstacles.py": 1, "provision/adopt/adopt_obstacles.py": 1},
}
"""For each reason, the files with their number of other writes.  So a new write in such a file is noticed too."""


def list_other_writes(source: str) -> list[str]:
    """List the lines that write by themselves.  A function may rename directories if it then syncs their parent."""
    found = []
    for function in source.split("def "):
        if not any(map(function.__contains__, WORDS)):
            continue
        found += filter(WRITE.search, function.splitlines())
        found += filter(RENAME.search, function.rpartition("sync_directory(")[2].splitlines())
    return found


def test_every_other_write_has_a_reason() -> None:
    paths = [*PACKAGE.rglob("*.py"), *PACKAGE.rglob("*.sh")]
    sources = {str(path.relative_to(PACKAGE)): path.read_text() for path in paths}
    exempt = ("process/durable_write.py", "model/hosts/durable_shell.py", "demo/")
    found = {name: list_other_writes(text) for name, text in sources.items() if not name.startswith(exempt)}
    allowed = {name: count for files in EXCEPTIONS.values() for name, count in files.items()}
    assert allowed.keys() <= found.keys()
    assert {name: lines for name, lines in found.items() if len(lines) != allowed.get(name, 0)} == {}


@pytest.mark.parametrize(
    "line",
    ["p.write_text(t)", 'open(p, "wb")', "a.rename(b)", "a.replace(b)", "shutil.copy(a, b)", "mv -T a b", "mv @a@ b"],
)
def test_a_plain_write_is_found(line: str) -> None:
    assert list_other_writes(line) == [line]
