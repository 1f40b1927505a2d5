"""[uploads]: its rules, its keys and variables, and what a fault of the bucket stops."""

import re
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.cli.commands import provision
from flightmode.config import Config, parse_config
from flightmode.errors import AppSecretsWrong, ConfigInvalid, FileMissing, UploadsBucketUnfit
from flightmode.health.finding import Finding, alarm, doubt
from flightmode.model.app.uploads import KEY_FILES, STAGING_KEY_FILES
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.deploy.staging.environment import build_staging_environment, refuse_production_values
from flightmode.parts.app.hooks import credentials, report
from flightmode.parts.app.machines.provision.environment import build_app_environment, render_environment_file
from flightmode.parts.app.uploads.access import build_upload_variables
from flightmode.pki import read_secret, write_private
from flightmode.provision.checks.newer_settings import list_unknown_settings
from tests.unit.commands import flightmode
from tests.unit.operations.credentials.full_directory import make_full_directory
from tests.unit.provision.plan_setup import TEXT

APP = '[app]\ncommand = "serve"\n'
TABLE = '[uploads]\nbucket = "files"\nendpoint = "https://s3.example.org/"\n'
FILES = """[app]
command = "serve"
secrets_file = "app.env"
staging = { domain = "staging.example.org", secrets_file = "staging.env" }
"""


@pytest.fixture
def home(tmp_path: Path) -> Path:
    write_private(tmp_path / "app.env", "PAYMENTS=live\n")
    write_private(tmp_path / "staging.env", "")
    return make_full_directory(tmp_path / "cluster", FILES.replace('_file = "', f'_file = "{tmp_path}/')).parent


def load(home: Path) -> Config:
    return load_cluster_dir(home / "flightmode.toml").config


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (TABLE, "no effect without [app]"),
        (f'{APP}[uploads]\nbucket = "files"', "missing: [uploads] needs it"),
        (f'{APP}[uploads]\nstaging_bucket = "trials"', "missing: [uploads] needs it"),
        (f'{APP}{TABLE}staging_bucket = "a/b"', "must be the name of a bucket"),
        (f'{APP}{TABLE}staging_bucket = "files"', "is the bucket of production's uploads"),
        (f'{APP}{TABLE}[app.staging]\ndomain = "staging.example.org"', "needs a bucket of its own"),
        (f'{APP}{TABLE}[backup]\nkind = "s3"\nbucket = "files"\nendpoint = "b.example.org"', "of the backups"),
        (f'{APP}{TABLE}[status_page]\nbucket = "files"\nendpoint = "s3.example.org"', "of the status page"),
        (f'{APP}{TABLE}[app.environment]\nAWS_S3_REGION_NAME = "x"', "sets AWS_S3_REGION_NAME itself"),
    ],
)
def test_a_mistake_is_named(text: str, problem: str) -> None:
    with pytest.raises(ConfigInvalid, match=re.escape(problem)):
        parse_config(f"{TEXT}\n{text}\n")


def test_a_host_that_keeps_an_older_release_gets_neither_setting() -> None:
    assert list_unknown_settings(parse_config(f"{TEXT}\n{APP}[app.image]\n"), "0.3.0") == ()
    config = parse_config(f"{TEXT}\n{APP}{TABLE}[app.image]\ndisposable_volumes = []\n")
    assert len(list_unknown_settings(config, "0.3.0")) == 2


@pytest.mark.slow
def test_each_site_gets_only_its_own_bucket_and_key(home: Path) -> None:
    production = build_app_environment(load(home), home)
    staging = build_staging_environment(load(home), home, "postgresql://copy")
    for variables, bucket, names in ((production, "uploads", KEY_FILES), (staging, "trials", STAGING_KEY_FILES)):
        key = [read_secret(home / "secrets", name) for name in names]
        assert [variables["AWS_S3_ACCESS_KEY_ID"], variables["AWS_S3_SECRET_ACCESS_KEY"]] == key
        assert variables["AWS_STORAGE_BUCKET_NAME"] == bucket
        assert variables["AWS_S3_ENDPOINT_URL"] == "https://s3.example.org"


@pytest.mark.slow
@pytest.mark.parametrize(("uri_style", "addressing_style"), [("path", "path"), ("host", "virtual")])
def test_the_address_has_boto3_s_words(home: Path, uri_style: str, addressing_style: str) -> None:
    config = parse_config(f'{TEXT}\n{APP}{TABLE}uri_style = "{uri_style}"\nregion = "fsn1"\n')
    variables = build_upload_variables(config, home)
    assert (variables["AWS_S3_ADDRESSING_STYLE"], variables["AWS_S3_REGION_NAME"]) == (addressing_style, "fsn1")


@pytest.mark.slow
def test_the_key_and_the_region_of_another_aws_service_stay(home: Path) -> None:
    mail = {"AWS_ACCESS_KEY_ID": "mail", "AWS_SECRET_ACCESS_KEY": "word", "AWS_DEFAULT_REGION": "eu-west-1"}
    assert mail.keys().isdisjoint(build_app_environment(load(home), home))
    write_private(home.parent / "app.env", "".join(f"{name}={value}\n" for name, value in mail.items()))
    assert mail.items() <= build_app_environment(load(home), home).items()


def test_a_secrets_file_cannot_replace_the_checked_key(home: Path) -> None:
    for name in ("app.env", "staging.env"):
        write_private(home.parent / name, "AWS_S3_ACCESS_KEY_ID=other\n")
    with pytest.raises(AppSecretsWrong, match="which Flightmode sets itself"):
        build_app_environment(load(home), home)
    with pytest.raises(AppSecretsWrong, match="which Flightmode sets itself"):
        build_staging_environment(load(home), home, "postgresql://copy")


@pytest.mark.slow
def test_the_staging_site_gets_production_s_key_under_no_name(home: Path) -> None:
    key = read_secret(home / "secrets", KEY_FILES[1])
    write_private(home.parent / "staging.env", f"S3_SECRET={key}\nS3_URL=https://s3.example.org\n")
    with pytest.raises(AppSecretsWrong, match=r"production's value in S3_SECRET\."):
        refuse_production_values(load(home), home)
    write_private(home.parent / "staging.env", "")
    write_private(home / "secrets" / STAGING_KEY_FILES[1], key)
    with pytest.raises(FileMissing, match="the same key as uploads-key"):
        build_staging_environment(load(home), home, "postgresql://copy")


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", ["backup-key", "backup-second-key", "status-key"])
def test_the_application_never_gets_a_key_of_flightmode(home: Path, name: str) -> None:
    key = "a-borrowed-key"
    write_private(home / "secrets" / name, key)
    write_private(home / "secrets" / KEY_FILES[1], key)
    with pytest.raises(FileMissing, match=f"the same key as {name}") as refusal:
        build_app_environment(load(home), home)
    assert key not in refusal.value.message


def test_preflight_without_the_key_says_unknown(home: Path) -> None:
    (home / "secrets" / KEY_FILES[0]).unlink()
    (home / "secrets" / STAGING_KEY_FILES[1]).unlink()
    (line,) = report.HOOKS.check_from_here(load(home), home)
    assert (line.go, "unknown" in line.evidence, line.remedy.startswith("install -m 600")) == (False, True, True)


@pytest.mark.slow
def test_regain_saves_the_key_in_its_own_files(home: Path) -> None:
    config = load(home)
    write_private(home / "secrets" / KEY_FILES[1], 'a$b\\"c')
    variables = build_app_environment(config, home)
    (home / "etc/app").mkdir(parents=True)
    (home / "etc/app/environment").write_bytes(render_environment_file(variables))
    for name in KEY_FILES:
        (home / "secrets" / name).unlink()
    config = config.model_copy(update={"app": config.app.model_copy(update={"secrets_file": home / "new.env"})})
    credentials.HOOKS.recover_files(config, home, home / "etc")
    assert (home / "new.env").read_text() == 'PAYMENTS="live"\n'
    assert build_app_environment(config, home) == variables


@pytest.mark.slow
@pytest.mark.parametrize(
    ("finding", "options", "stops"),
    [
        (alarm("it reaches the backups", "x"), (), True),
        (alarm("it reaches the backups", "x"), ("--despite-findings",), False),
        (alarm("it can't write", "x"), ("--from-backup", "--take-web-traffic", "--run-jobs"), False),
        (doubt("it is unknown", "x"), (), False),
    ],
)
def test_only_a_definite_fault_stops_provision(
    home: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    finding: Finding,
    options: tuple[str, ...],
    stops: bool,
) -> None:
    runs = []

    async def bring(*_: object, **__: object) -> None:
        runs.append("provision")

    monkeypatch.setattr(provision, "check_bucket", lambda *_: [finding])
    monkeypatch.setattr(provision, "_refuse_old_cluster", lambda *_: None)
    monkeypatch.setattr(provision, "bring", bring)
    ran = flightmode(capsys, "provision", "--config", home / "flightmode.toml", *options)
    assert (ran.status, runs) == ((UploadsBucketUnfit.exit_status, []) if stops else (0, ["provision"]))
    assert finding.what in ran.out + ran.err


def test_an_exercise_does_not_get_production_s_bucket(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(provision, "check_bucket", lambda *_: [])
    monkeypatch.setattr(provision, "bring", AsyncMock(return_value=False))
    ran = flightmode(capsys, "provision", "--from-backup", "--config", home / "flightmode.toml")
    assert (ran.status, "remove [uploads]" in " ".join(ran.err.split())) == (64, True)
