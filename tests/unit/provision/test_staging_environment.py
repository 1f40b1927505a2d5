"""What the staging site's environment has, and what it never has."""

from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.errors import AppSecretsWrong
from flightmode.parts.app.deploy.staging.environment import build_staging_environment, list_production_values
from flightmode.pki.private_files import write_private
from tests.unit.config.rules.staging_site_rules_setup import STAGED

URL = "postgresql://app:copy@10.0.0.2:6433/app"
OWN = f'{STAGED}secrets_file = "staging.env"\n'


def test_every_address_leads_to_the_copy_or_the_site_s_own_cache(tmp_path: Path) -> None:
    (tmp_path / "secrets").mkdir()
    write_private(tmp_path / "secrets" / "app.env", "PAYMENTS=live\n")
    write_private(tmp_path / "staging.env", "BUCKET=trials\n")
    more = """[cache]\nmemory_mb = 64\n[app.environment]\nBUCKET = "uploads"
DB = "{database.host} {database.port} {database.password}"\nBROKER = "{cache.url}"\n"""
    assert build_staging_environment(parse_config(OWN + more), tmp_path, URL) == {
        "PORT": "8001",
        "FLIGHTMODE_USUAL_PORT": "8000",
        "DATABASE_URL": URL,
        "PGSSLMODE": "require",
        "PGCHANNELBINDING": "require",
        "CACHE_URL": "redis://127.0.0.1:6389/0",
        "QUEUE_URL": "redis://127.0.0.1:6389/15",
        "BROKER": "redis://127.0.0.1:6389/0",
        "DB": "10.0.0.2 6433 copy",
        "BUCKET": "trials",
    }


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("https://SHOP.example.org/x", "https://staging.example.org/x"),
        ("localhost,.shop.example.org", "localhost,.staging.example.org"),
        ("jo@shop.example.org cdn.shop.example.org shop.example.org.uk", None),
    ],
)
def test_the_site_s_name_replaces_production_s(written: str, expected: str | None) -> None:
    config = parse_config(f'{STAGED}[app.environment]\nSITE = "{written}"')
    assert build_staging_environment(config, Path(), URL)["SITE"] == (expected or written)


def test_the_secrets_can_t_be_production_s_file_or_name_another_database(tmp_path: Path) -> None:
    (tmp_path / "secrets").mkdir()
    write_private(tmp_path / "secrets" / "app.env", "PAYMENTS=live\n")
    (tmp_path / "staging.env").hardlink_to(tmp_path / "secrets" / "app.env")
    with pytest.raises(AppSecretsWrong, match="is production's file"):
        build_staging_environment(parse_config(OWN), tmp_path, URL)
    write_private(tmp_path / "staging.env", "DATABASE_URL=postgresql://elsewhere\n")
    with pytest.raises(AppSecretsWrong, match=r"app\.staging\.secrets_file: .* sets DATABASE_URL"):
        build_staging_environment(parse_config(OWN), tmp_path, URL)


@pytest.mark.parametrize(
    ("value", "is_of_production"),
    [
        ("uploads", True),
        ("1", True),
        ("s3://uploads/shop.example.org", True),
        ("media-shop.example.org", True),
        ("https://shop.example.org,https://files.example.net", True),
        ("db={database.url};bucket=uploads", True),
        ("", False),
        ("postgresql+asyncpg://{database.user}:{database.password}@{database.host}:{database.port}/app", False),
        ("localhost, .shop.example.org https://shop.example.org/login", False),
    ],
)
def test_only_the_site_s_own_addresses_are_inherited_unasked(value: str, is_of_production: bool) -> None:
    environment = f'[app.environment]\nX = "{value}"'
    config = parse_config(STAGED + environment)
    assert list_production_values(config, {}, {}) == (["X"] if is_of_production else [])
    assert list_production_values(config, {"X": "trials"}, {}) == []
    assert list_production_values(parse_config(f'{STAGED}shared_variables = ["X"]\n{environment}'), {}, {}) == []


def test_a_value_that_was_copied_into_the_site_s_secrets_is_found() -> None:
    config = parse_config(f'{STAGED}shared_variables = ["REGION"]\n[app.environment]\nCDN = "cdn"')
    production = {"BUCKET": "media", "KEY": "k3y-of-shop", "REGION": "eu-central-1", "DEBUG": "0"}
    copied = {"BUCKET": "media", "CDN": "cdn", "URL": "s3://id:k3y-of-shop@files"}
    own = {"KEY": "k3y-of-shop-staging", "REGION": "eu-central-1", "ZONE": "eu-central-1", "RETRIES": "0"}
    assert list_production_values(config, copied | own, production) == sorted(copied)
