"""A client that could reach a server before its adoption can reach it afterwards."""

from dataclasses import replace
from pathlib import Path

from psycopg.conninfo import conninfo_to_dict

from flightmode.postgres import settings
from flightmode.postgres.adopt.client_lockout_warnings import find_postgres_cron_jobs
from flightmode.postgres.settings import PostgresConfig, ReplicationSettings
from flightmode.postgres.system.environment import parse_environment_file, render_environment_file, server_environment
from tests.unit.postgres.sample_node import CONFIG

SOCKETS, PORT = "unix_socket_directories", "listen_addresses"


def told(config: PostgresConfig) -> dict[str, str]:
    return dict(settings.parse_conf_settings(settings.render_conf(config, ReplicationSettings(None, ()), 512)))


def test_old_sockets_and_addresses_stay_beside_ours() -> None:
    usual = told(CONFIG)
    assert (usual[SOCKETS], usual[PORT]) == ("/run/fm", "10.0.0.1")
    assert usual["unix_socket_permissions"] == "0700"
    kept = told(replace(CONFIG, also_at=("/tmp", "localhost", "10.0.0.1")))
    assert (kept[SOCKETS], kept[PORT]) == ("/run/fm,/tmp", "10.0.0.1,localhost")
    assert kept["unix_socket_permissions"] == "0777"
    assert told(replace(CONFIG, also_at=("*",)))[PORT] == "*"


def test_the_authority_of_old_clients_is_asked_too() -> None:
    assert told(CONFIG)["ssl_ca_file"] == "/tls/ca.crt"
    both = replace(CONFIG, clients_ca=Path("/tls/clients.crt"))
    assert told(both)["ssl_ca_file"] == "/tls/clients.crt"


def test_what_an_old_postgresql_conf_says_of_recovery_is_overruled() -> None:
    found = told(CONFIG)
    assert found["restore_command"] == found["recovery_end_command"] == ""


def test_statistics_are_where_every_starter_finds_a_directory() -> None:
    """Debian's postgresql.conf of 14 names one that only its own starter makes."""
    assert "stats_temp_directory" not in told(CONFIG)
    old = replace(CONFIG, pg_major=14)
    assert told(old)["stats_temp_directory"] == "pg_stat_tmp"
    own = replace(old, parameters=(("stats_temp_directory", "/ram"),))
    assert told(own)["stats_temp_directory"] == "/ram"


def test_certificates_in_the_home_of_postgres_are_for_somebody_else() -> None:
    """libpq reads ~/.postgresql unless it gets other paths.  Debian never has /nonexistent."""
    where = conninfo_to_dict(settings.peer_conninfo(CONFIG, "fra"))
    for name in ("sslcert", "sslcrl"):
        assert Path(str(where[name])).is_relative_to("/nonexistent")


def test_variables_of_debian_s_starter_reach_the_new_server(tmp_path: Path) -> None:
    config = replace(CONFIG, secrets_dir=tmp_path)
    assert dict(server_environment(config))["LC_ALL"] == "C.UTF-8"
    variables = {"KEY": "it's = #1", "LC_ALL": "de_DE.UTF-8", "PATH": "/opt/wal-g:/usr/bin"}
    (tmp_path / "environment").write_text(f"# made by hand\n{render_environment_file(variables)}")
    assert parse_environment_file((tmp_path / "environment").read_text()) == variables
    assert dict(server_environment(config)) == {**variables, "LC_ALL": "C.UTF-8"}


def test_cron_jobs_that_use_it_are_found(tmp_path: Path) -> None:
    for path, text in {
        "etc/cron.d/dump": "0 3 * * * postgres pg_dump shop > /srv/shop.sql\n",
        "etc/cron.d/other": "# 0 3 * * * postgres pg_dump shop\n0 4 * * * root apt-get update\n",
        "etc/cron.daily/vacuum": "#!/bin/sh\nvacuumdb --all\n",
    }.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    found = [str(tmp_path / name) for name in ("etc/cron.d/dump", "etc/cron.daily/vacuum")]
    assert find_postgres_cron_jobs(tmp_path) == found
