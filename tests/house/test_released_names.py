"""The names that commands and units of released commits use on this release.  None may move.

A unit of an older release starts this one during an upgrade, and a colleague's laptop may have an older command.
"""

from pathlib import Path

import flightmode

PACKAGE = Path(flightmode.__file__).parent
PROBED = {
    "config/api.py": (),
    "config/app.py": (),
    "config/cache.py": (),
    "config/entry.py": ("overload_protection",),
    "config/extensions.py": (),
    "model/app/release_watch.py": (),
    "model/web/access_log.py": (),
    "config/proxy.py": ("ReplayMode", "server_library"),
    "config/staging_site.py": (),
    "daemon/etcd_guard.py": (),
    "machine/live_app_settings.py": ("check_path",),
    "model/node_users.py": (),
    "model/postgres_tuning.py": (),
    "parts/cache/eviction.py": (),
    "parts/cache/rules/planned_stop.py": (),
}
"""Each path, with the words that 0.3.0 and ce759504 search in it.  Otherwise they take this release for older."""
STARTED = (
    "daemon.api daemon.cache daemon.entry daemon.etcd_guard daemon.fault_runner "
    "daemon.import_worker daemon.jobs daemon.major_trial daemon.passphrase_worker daemon.release_runner "
    "daemon.staging_cache daemon.staging_job daemon.staging_runner daemon.stall_guard daemon.trial_start "
    "daemon.withdraw process.send_files"
)
"""The modules that 0.3.0 and ce759504 start with `python -m`.  Commands also find `daemon.api` in `ps`."""


def test_the_probed_paths_and_words_are_there() -> None:
    assert [path for path in PROBED if not (PACKAGE / path).is_file()] == []
    assert [word for path, words in PROBED.items() for word in words if word not in (PACKAGE / path).read_text()] == []


def test_the_started_modules_are_programs() -> None:
    paths = [PACKAGE / f"{name.replace('.', '/')}.py" for name in STARTED.split()]
    assert [path for path in paths if '\nif __name__ == "__main__":' not in path.read_text()] == []
