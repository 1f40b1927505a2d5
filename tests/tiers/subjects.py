"""Finds the tests of a subject in all tiers, for `./dev test --subject NAME`.

The tests of a subject belong in folders of its name, such as `tests/unit/backups/` and `tests/integration/backups/`.
`SUBJECTS` adds those that are elsewhere.
"""

from collections.abc import Mapping, Set
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

from tests.tiers.durations import Seconds
from tests.tiers.marks import file_of
from tests.tiers.release import UPGRADE

BUDGET_S = 30 * 60
SUBJECTS: Mapping[str, str] = {
    "adopt": "adopt* fallback postgres_adopted rehearsal user_archive",
    "alerts": "alarms hangs",
    "api": "api_* *_over_https a_node_that_is_down node_client green* phone_certificates retired_certificates",
    "background": "background_work",
    "backups": "backup_gaps page_of_backups first_storage_is_lost",
    "cache": "cache* django_cache eviction* old_libraries queues",
    "cli": "cli_* agent_command init_power_cut run_and_logs",
    "client": "",
    "config": "hosts/test_changes.py named_files settings_*",
    "dashboard": "dashboard* status_page bundle_and_status_page",
    "decide": (
        "simulation/test_[!m]* simulation/test_manual_settings.py agent/ heartbeat/"
        " agent_restarts bad_days node_heartbeats rehearsals"
    ),
    "demo": "demo* lab distant_lab workload",
    "deploy": "app/ deploy* build ci_secret commit_status four_commands shop uploads",
    "drills": "drills disaster_drill",
    "entry": "entry* acme anycast *dns_* drain floating hidden_probes traffic web_traffic",
    "fence": "fence* killing silent_fence stand_in",
    "first-aid": "first_aid/ first_aid* limits limits_on_a_cluster slow_disk spared_sessions",
    "first-day": "first_day",
    "health": "login_probe prometheus_rules readiness refused_logins",
    "history": "incident* record kept_logs",
    "images": "image*",
    "imports": "exports/ import* generated_schemas large_values schema_comparison",
    "jobs": "jobs job_claims",
    "kernel": "real_kernel",
    "major-upgrade": (
        "major/ major_upgrade major_upgrade_on_a_cluster major_answers major_d* major_rehearsal backups/test_major_"
    ),
    "nodes": "move page_of_two_lost drain/test_leaving_machines",
    "os": "automatic_updates debian_* fresh_updates half_installed_packages small_machines uutils",
    "owner": "owner",
    "packaging": "dependencies install install_from_git laptop_wheels old_python",
    "postgres": "postgres_* conformance_postgres declared_databases logical_slots tablespaces vacuum_catch_up",
    "power-cuts": "power_cut* reboots",
    "provision": "one_command cut_off refusals port_check firewall",
    "proxy": "proxy_* origins* full_pools_on_a_cluster faulty_library_on_a_cluster",
    "queries": "queries* index_fixes",
    "recovery": "damaged_* drop_commits forgetful_disk last_wal rejoin replaced_dirs skipped_timelines wal_end",
    "releases": "release* app/deploy/test_conduct*",
    "remote": "",
    "restore": "restore restore_* all_is_lost bad_night same_answers superuser_tables table_objects",
    "security": "credentials/ certificates_over principals strangers",
    "staging": "staging*",
    "store": "store etcd_* conformance_etcd short_records",
    "tutorial": "three_servers tutorial",
    "undo": "undo* integration/test_changes.py restorer row_sessions",
    "upgrade": "checks/test_oldest_supported_release released_names rollout/ stored_data/ upgrade drain/test_temporary",
    "witness": "witness_wal/ witness_* wal_program complete_standby forced_failover_* long_solo",
    "workers": "worker* *_workers task_lists watched_queues",
}
"""Each subject with its further tests, as shell patterns.

A pattern with a slash matches from any folder's name on. One without is the NAME of `tests/TIER/test_NAME.py`.
"""


_ONLY_WEEKLY = (
    "tests/hosts/test_upgrade.py::test_an_upgrade_disconnects_nobody[",
    "tests/hosts/test_upgrade.py::test_an_older_cluster_is_refused_and_follows_the_printed_steps",
    "tests/hosts/test_power_cuts.py::TestOpenShop::test_the_shop_returns_by_itself",
)


def is_only_weekly(test_id: str) -> bool:
    """Return whether a subject leaves this test to `--all`: a further upgrade, or 30 power cuts."""
    return test_id.startswith(_ONLY_WEEKLY) and test_id != UPGRADE


def list_files(subject: str, root: Path) -> list[str]:
    """Return the subject's test files, relative to the checkout."""
    patterns = [f"{subject}/", *SUBJECTS[subject].split()]
    return [file for file in list_test_files(root) if any(matches(file, pattern) for pattern in patterns)]


@cache
def list_test_files(root: Path) -> tuple[str, ...]:
    return tuple(sorted(str(path.relative_to(root)) for path in (root / "tests").rglob("test_*.py")))


def matches(file: str, pattern: str) -> bool:
    """Return whether a pattern of `SUBJECTS` names this file."""
    if "/" in pattern:
        return fnmatchcase(file, f"*/{pattern}*")
    return file.count("/") == 2 and fnmatchcase(file.rpartition("/")[2], f"test_{pattern}.py")


def describe_all(root: Path, seconds: Seconds) -> str:
    """List the subjects with their recorded minutes. Tests that run side by side make a run shorter than that."""
    lines = ["The subjects, with the recorded time of their tests:"]
    for subject in SUBJECTS:
        files = set(list_files(subject, root))
        total_s = sum(sum_recorded_s(files, tier) for tier in seconds.values())
        lines.append(f"  {subject:<14}{total_s / 60:3.0f} min")
    return "\n".join(lines)


def sum_recorded_s(files: Set[str], tier: Mapping[str, int]) -> int:
    """Return the recorded time of a subject's files in one tier."""
    return sum(took_s for unit, took_s in tier.items() if file_of(unit) in files and not is_only_weekly(unit))
