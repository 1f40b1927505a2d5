"""Which clients may connect to a staging copy, and which settings it keeps."""

from pathlib import Path

import pytest

from flightmode.parts.staging.postgres.settings import client_access_settings, derive_hba_rules, is_safe_to_keep


def test_everybody_comes_encrypted_and_with_a_password() -> None:
    found = derive_hba_rules(
        (
            "local all all scram-sha-256",
            "host all all 10.0.0.0/8 md5",
            'hostssl shop,"my shop" app 10.1.0.0/16 cert',
            "host all old 10.0.0.9/32 reject",
        )
    )
    assert found == [
        "hostssl all all 10.0.0.0/8 scram-sha-256",
        'hostssl shop,"my shop" app 10.1.0.0/16 scram-sha-256',
        "host all old 10.0.0.9/32 reject",
    ]


@pytest.mark.parametrize(
    ("name", "value", "kind", "kept"),
    [
        ("work_mem", "64MB", "integer", True),
        ("TimeZone", "Europe/Berlin", "string", True),
        ("role", "owner", None, True),
        ("pg_trgm.similarity_threshold", "0.25", None, True),
        ("app.maintenance", "off", None, True),
        ("app.jwt_secret", "only-ours", None, False),
        ("app.pin", "4711", None, False),
        ("primary_conninfo", "password=x", "string", False),
        ("ssl_passphrase_command", "on", "string", False),
        ("vacuum_defer_cleanup_age", "100", "integer", False),
    ],
)
def test_a_setting_stays_only_if_it_cannot_be_a_secret(name: str, value: str, kind: str | None, kept: bool) -> None:
    assert is_safe_to_keep(name, value, kind) is kept


def test_no_scheduler_of_an_extension_can_start() -> None:
    assert client_access_settings(Path("/copy"), "10.0.0.1", 5433)["max_worker_processes"] == "0"
