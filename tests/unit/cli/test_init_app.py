"""`init --app`, and what `check` and `provision` then say about the project."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import tomlkit

from flightmode.cli.commands import provision
from flightmode.config import parse_config
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.machines.provision.environment import build_app_environment
from flightmode.pki import write_private
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.commands import flightmode
from tests.unit.parts.app.project.draft.shapes import DJANGO, FLASK
from tests.unit.parts.app.project.projects import commit

NODES = ("--database=a=203.0.113.1", "--database=b=203.0.113.2", "--witness=w=203.0.113.3")
TOML = Path("cluster/flightmode.toml")


@pytest.fixture(autouse=True)
def work_in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FLIGHTMODE_NEW_POSTGRES")
    monkeypatch.delenv("FLIGHTMODE_CONFIG", raising=False)


@pytest.mark.slow
def test_the_files_need_no_edit_and_later_commands_find_them(
    capsys: pytest.CaptureFixture[str],
) -> None:
    commit(Path("hats"), {**FLASK, "hats/db.py": 'OPTIONS = {"sslmode": "require"}'})
    site = ("--app=hats", "--domain=www.hats.co.uk", "--dns=cloudflare")
    ran = flightmode(capsys, "init", "cluster", *NODES, *site)
    assert "This is a draft" in ran.out
    assert "This is a Flask project" in ran.out
    assert "flightmode provision\n" in ran.out
    config = load_cluster_dir(TOML).config
    assert (config.cluster.postgres_major, config.entry.dns.zones) == (18, ("hats.co.uk",))
    assert (config.app.check_path, config.app.run_once) == ("/", ("beat",))
    assert list(config.databases) == [config.app.database]
    variables = build_app_environment(config, TOML.parent.absolute())
    assert variables["CELERY_BROKER_URL"] == variables["QUEUE_URL"]
    assert len(variables["SECRET_KEY"]) == 64
    assert variables["SECRET_KEY"] not in ran.out + TOML.read_text()
    assert [bool(each.content) for each in read_named_files(config, TOML, "a")] == [True, True]
    write_private(Path("cluster/secrets/dns"), "token")
    ran = flightmode(capsys, "check", "--json")
    assert ran.status == 0, ran.err
    assert {each["level"] for each in ran.json["findings"]} == {"ok"}

    without = TOML.read_text().replace("postgres_major = 18", "")
    assert parse_config(without).cluster.postgres_major == 15
    assert flightmode(capsys, "init", "second", "--postgres=17").status == 0
    assert load_cluster_dir(Path("second/flightmode.toml")).config.cluster.postgres_major == 17
    for words in (["check"], ["passwords", "change"]):
        assert "several clusters" in flightmode(capsys, *words, "--json").error["message"]
    named = flightmode(capsys, "check", "--json", "--config=/etc/flightmode/flightmode.toml")
    assert "there is no /etc" in named.error["message"]


@pytest.mark.slow
def test_check_finds_what_would_stop_a_deploy_and_leaves_the_settings_to_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def edit(**app: object) -> None:
        document = tomlkit.parse(TOML.read_text()).unwrap()
        TOML.write_text(tomlkit.dumps({**document, "app": document["app"] | app}))

    commit(Path("hats"), DJANGO)
    assert "Set MAIL_HOST in" in flightmode(capsys, "init", "cluster", "--app=hats").out
    edit(environment={})
    ran = flightmode(capsys, "check")
    assert ran.status == 0
    assert "code was not run" in ran.out
    assert not any(each in ran.out for each in ("MAIL_HOST", "DEBUG"))
    edit(python_packages=[])
    ran = flightmode(capsys, "check")
    assert (ran.status, 'write python_packages = ["gunicorn"]' in ran.out) == (78, True)
    edit(python_packages=["gunicorn"], workers={"mail": "celery --app hats worker"})
    ran = flightmode(capsys, "check")
    assert (ran.status, 'python_packages = ["gunicorn", "celery"]' in ran.out) == (78, True)
    commit(Path("hats"), {".python-version": "2.7"})
    assert "FM828" in flightmode(capsys, "check").out
    monkeypatch.setattr(provision, "preview_plans", AsyncMock(return_value=[]))
    assert "deploy` will fail with FM828" in flightmode(capsys, "provision", "--plan").err
    monkeypatch.setattr(provision, "check_app", Mock(side_effect=ValueError("odd code")))
    ran = flightmode(capsys, "provision", "--plan")
    assert (ran.status, "odd code" in ran.err) == (0, True)


def test_a_new_description_keeps_the_user_s_secrets(capsys: pytest.CaptureFixture[str]) -> None:
    commit(Path("hats"), FLASK)
    secrets = TOML.parent / "secrets/app.env"
    secrets.parent.mkdir(mode=0o700, parents=True)
    write_private(secrets, "SECRET_KEY=of-the-running-site\n")
    assert flightmode(capsys, "init", "cluster", "--app=hats").status == 0
    assert secrets.read_text() == "SECRET_KEY=of-the-running-site\n"


def test_a_cluster_below_never_wins_over_the_file_in_the_current_directory(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert flightmode(capsys, "init", "cluster").status == 0
    Path("flightmode.toml").write_text(TOML.read_text())
    assert "several clusters" in flightmode(capsys, "check", "--json").error["message"]


@pytest.mark.slow
def test_an_unknown_project_writes_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    commit(Path("hats"), {"requirements.txt": "six"})
    assert flightmode(capsys, "init", "cluster", "--app=hats", "--json").error["code"] == "FM836"
    assert flightmode(capsys, "init", "cluster", "--dns=cloudflare").status != 0
    assert flightmode(capsys, "init", "cluster", "--domain=https://a.test/shop").status != 0
    assert not TOML.parent.exists()


def test_private_addresses_leave_an_edit_to_make(capsys: pytest.CaptureFixture[str]) -> None:
    ran = flightmode(capsys, "init", "cluster", "--domain=a.test", "--json")
    assert "10.0.0.1 is private" in ran.json["next"][0]
    assert 'domains = ["a.test"]' in TOML.read_text()


def test_check_refuses_django_without_settings(capsys: pytest.CaptureFixture[str]) -> None:
    commit(Path("hats"), {**DJANGO, "manage.py": "import django"})
    assert flightmode(capsys, "init", "cluster", "--app=hats").status == 0
    written, line = TOML.read_text(), 'DJANGO_SETTINGS_MODULE = "site_.settings"'
    for wrong in ("", 'DJANGO_SETTINGS_MODULE = ""'):
        TOML.write_text(written.replace(line, wrong))
        ran = flightmode(capsys, "check", "--json")
        assert ran.status != 0
        assert any(line in each["what"] for each in ran.json["findings"])


@pytest.mark.slow_but_first
@pytest.mark.parametrize("has_it", [False, True])
def test_the_retry_middleware_is_named_to_a_django_project_without_it(
    capsys: pytest.CaptureFixture[str], has_it: bool
) -> None:
    line = '"flightmode_client.django.RetryMiddleware"'
    settings = DJANGO["site_/settings.py"] + f"MIDDLEWARE = [{line * has_it}]"
    commit(Path("site"), {**DJANGO, "site_/settings.py": settings})
    steps = flightmode(capsys, "init", "cluster", *NODES, "--app=site", "--json").json["next"]
    assert (line in steps[-1]) != has_it


@pytest.mark.slow
def test_a_pasted_domain_reaches_the_hosts_as_a_name(capsys: pytest.CaptureFixture[str]) -> None:
    assert flightmode(capsys, "init", "cluster", *NODES, "--domain=https://a.test/").status == 0
    plain = TOML.read_text()
    assert '["a.test"]' in plain
    TOML.write_text(plain.replace('["a.test"]', '["https://a.test/"]'))
    assert load_host_bundle(load_cluster_dir(TOML).config, TOML, "w").files["flightmode.toml"] == plain.encode()
