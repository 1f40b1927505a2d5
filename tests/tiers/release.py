"""Names the tests of `./dev test --release`, and the tests that cover each promise of docs/guarantees.md.

All tiers together take too long for one machine, so a release runs a selection. `tests/house/test_pyramid.py` checks
that it fits into its time, and that it leaves no promise to the weekly run alone.
"""

from collections.abc import Mapping

BUDGET_S = 2 * 3600
LAST_RELEASE = "ce759504"
"""The last row of the table in contributing/releasing.md."""

_HOSTS = "tests/hosts/"
_THREE_SERVERS = f"{_HOSTS}test_three_servers.py::test_the_life_of_a_cluster_of_three_servers"
UPGRADE = f"{_HOSTS}test_upgrade.py::test_an_upgrade_disconnects_nobody[{LAST_RELEASE}-bookworm]"
_TWO_FAILURES = f"{_HOSTS}test_witness_has_the_wal.py::test_two_failures_lose_nothing_or_a_moment"
_REBOOTS = f"{_HOSTS}test_reboots.py::test_any_two_nodes_and_the_applications_machine_reboot_and_nothing_is_lost"
_POWER_CUTS = f"{_HOSTS}test_power_cuts.py::test_a_new_cluster_survives_cuts_in_its_first_provision_and_deploy"

TESTS = (
    f"{_HOSTS}test_adopt.py::test_a_server_with_rows_becomes_a_cluster_with_one_restart",
    f"{_HOSTS}test_one_command.py::test_one_command_makes_a_cluster_that_gets_over_the_death_of_its_primary",
    f"{_HOSTS}test_four_commands.py::test_a_project_gets_to_https_then_a_new_password_and_a_new_machine",
    _TWO_FAILURES,
    f"{_HOSTS}test_web_traffic.py::test_customers_are_served_through_a_move_a_power_loss_and_reboots",
    _THREE_SERVERS,
    UPGRADE,
    f"{_HOSTS}test_releases.py::test_the_cluster_carries_out_releases_and_takes_a_bad_one_back",
    _REBOOTS,
    _POWER_CUTS,
    f"{_HOSTS}test_backup_gaps.py::test_a_storage_that_stays_away_fills_no_disk_and_the_gap_is_closed",
    f"{_HOSTS}test_bad_night.py::test_a_dropped_table_comes_back",
    f"{_HOSTS}test_all_is_lost.py::test_a_new_cluster_has_every_row_that_was_stored",
)
"""Those that changes break most often come first."""

_SCENARIOS = "tests/simulation/test_scenarios.py::"
_RECOVERY = "tests/unit/decide/recovery/"
_CORE_CLUSTER = "tests/integration/test_end_to_end.py::test_a_cluster_survives_three_failures_and_restores_a_table"

PROMISES: Mapping[str, tuple[str, ...]] = {
    "In any number and order": (_REBOOTS, _POWER_CUTS, f"{_SCENARIOS}test_all_three_lose_power_and_come_back"),
    "One at a time": (_TWO_FAILURES, f"{_RECOVERY}test_after_boot.py::test_the_next_step"),
    "A timeout may cost availability": (
        f"{_RECOVERY}test_await_copies.py::test_a_standby_whose_agent_runs_is_awaited_without_a_limit",
        f"{_RECOVERY}test_after_boot.py::test_only_a_person_gives_up_wal_that_was_seen",
    ),
    "No acknowledged commit is lost": (_THREE_SERVERS, _CORE_CLUSTER),
    "on the witness's disk": (_TWO_FAILURES,),
    "does not stop writes": (_TWO_FAILURES,),
    "never both acknowledge": (
        f"{_SCENARIOS}test_a_primary_that_is_cut_off_acknowledges_nothing_while_it_is_replaced",
    ),
    "promotes only a node": (
        _CORE_CLUSTER,
        "tests/unit/decide/test_election.py::test_who_may_not_be_promoted_does_not_even_detach",
    ),
    "The only copy": (f"{_SCENARIOS}test_what_a_leader_acknowledged_alone_survives_a_forced_failover_beside_the_copy",),
    "a reachable copy": (_TWO_FAILURES,),
    "becomes a standby": (_THREE_SERVERS, _REBOOTS),
    "outage of etcd": (f"{_SCENARIOS}test_an_outage_of_all_of_etcd_costs_no_commit_while_the_database_nodes_talk",),
    "planned switchover": (UPGRADE, _CORE_CLUSTER),
    "between two transactions": (
        _CORE_CLUSTER,
        "tests/integration/proxy/test_hold.py::test_a_failover_is_as_the_table_says_for_every_client",
    ),
    "An acknowledged task": (
        "tests/integration/test_cache_relay.py::test_a_task_waits_for_the_replica_but_a_cached_value_does_not",
    ),
    "A full cache": ("tests/integration/test_eviction.py::test_a_full_cache_drops_its_values_and_no_key_of_a_queue",),
}
"""By some of its bold words, the tests of each promise. Each of them is in `TESTS` or in the core tier."""
