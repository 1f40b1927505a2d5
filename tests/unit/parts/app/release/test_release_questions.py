"""Tests the probe's questions on a process that is filled by hand, and the remedies for their answers."""

import gzip
import json
import os
import socket
import subprocess
import sys
from dataclasses import asdict, replace
from pathlib import Path
from unittest.mock import Mock

import celery  # type: ignore[import-untyped]
import flask
import pytest
import sqlalchemy

from flightmode.parts.app.machines.run_image import plan_network
from flightmode.parts.app.release.archive import IMAGE_FILE
from flightmode.parts.app.release.check.check_release import parse_facts
from flightmode.parts.app.release.check.probe import ask_databases, ask_queues, project_files
from flightmode.parts.app.release.check.probe.ask_folders import ask_folders
from flightmode.parts.app.release.check.probe.ask_keys import ask_keys
from flightmode.parts.app.release.check.probe.ask_loopback import ask_mail_server
from flightmode.parts.app.release.check.probe.facts import (
    DatabaseFact,
    FolderFact,
    QueueFact,
    ReleaseFacts,
    ReleaseProbeRequest,
    ServiceFact,
    VariableFact,
)
from flightmode.parts.app.release.check.probe.loaded_process import LoadedProcess
from flightmode.parts.app.release.check.probe.read_settings import read_settings
from flightmode.parts.app.release.check.probe.server_command import replace_server
from flightmode.parts.app.release.check.rules.finding import ReleaseSetup
from flightmode.parts.app.release.check.rules.release_findings import judge_release
from flightmode.parts.app.release.check.steps import pack_probe

SETUP = ReleaseSetup(["shop.test", "old.test"], "/home", "app.env")
KEY = "5f0c1e7a9b3d4c68a2e1"
COMMITTED = "a-key-that-all-can-read"


@pytest.fixture
def process(tmp_path: Path) -> LoadedProcess:
    (tmp_path / "archive").write_bytes(gzip.compress(f"KEY = {COMMITTED!r}".encode()))
    request = ReleaseProbeRequest("python web.py", [], str(tmp_path / "archive"), "salt", False, 120)
    return LoadedProcess(request, {"VIRTUAL_ENV": f"{tmp_path}/.venv", "PWD": str(tmp_path), "SIGNER": KEY})


def judge(facts: ReleaseFacts, setup: ReleaseSetup = SETUP) -> str:
    return "\n".join(
        f"{'stop' if finding.is_sure else 'warn'}: {finding}" for finding in judge_release([facts, facts], setup)
    )


@pytest.mark.parametrize(
    ("key", "constants", "expected"),
    [
        (KEY, {"SECRET_KEY": COMMITTED}, ""),
        (COMMITTED, {}, "stop: The key SECRET_KEY is in git"),
        (KEY, {"JWT_SECRET": COMMITTED}, "warn: The key JWT_SECRET is in git"),
        (COMMITTED.upper(), {}, "warn: Could not ask whether SECRET_KEY is secret"),
    ],
)
def test_only_a_key_from_a_variable_passes(
    process: LoadedProcess, key: str, constants: dict[str, str], expected: str
) -> None:
    process.facts.framework = "flask"
    process.settings = {"SECRET_KEY": key}
    process.constants = constants
    ask_keys(process)
    assert judge(process.facts).partition(",")[0] == expected
    assert key[:8] not in repr(process.facts)


@pytest.mark.parametrize("part", [KEY, "hunter", "tw@nty"])
def test_an_error_shows_no_part_of_a_password(process: LoadedProcess, part: str) -> None:
    process.given["MAIL_URL"] = "smtp://me:hunter/tw%40nty@mail.test"
    assert part not in process.describe_error(ValueError(f"Port could not be cast to integer value as {part!r}"))


@pytest.mark.parametrize(("host", "outcome"), [("here", "ours"), ("there", "other")])
def test_the_clusters_url_may_name_a_driver(
    process: LoadedProcess, monkeypatch: pytest.MonkeyPatch, host: str, outcome: str
) -> None:
    monkeypatch.setattr(ask_databases, "_identify_url", {"postgresql://here": "1", "postgresql://there": "2"}.get)
    process.given["DATABASE_URL"] = "postgresql+asyncpg://here"
    process.settings["url"] = f"postgres://{host}"
    ask_databases.ask_databases(process)
    assert [database.outcome for database in process.facts.databases] == [outcome]


@pytest.mark.parametrize(
    ("name", "value", "count"),
    [
        ("POSTGRES_ASYNC_PREFIX", "postgresql+asyncpg://", 0),
        ("SQLITE_SYNC_PREFIX", "sqlite:///", 0),
        ("DATABASE_URI", "sqlite://", 1),
        ("STORE", "sqlite:///shop.db", 1),
    ],
)
def test_a_scheme_alone_is_no_database(process: LoadedProcess, name: str, value: str, count: int) -> None:
    process.given["DATABASE_URL"] = "postgresql://here"
    process.settings[name] = value
    ask_databases.ask_databases(process)
    assert len(process.facts.databases) == count


@pytest.mark.parametrize(
    ("image_port", "is_relayed", "expected"),
    [(80, False, ["stop: the broker", "warn: EMAIL_HOST"]), (80, True, []), (8000, False, []), (None, False, [])],
)
def test_a_server_on_the_loopback_is_named_behind_a_fixed_port(
    process: LoadedProcess, image_port: int | None, is_relayed: bool, expected: list[str]
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        given = {"PORT": "8000", "QUEUE_URL": f"redis://localhost:{port if is_relayed else 1}/0"}
        variables, in_network = plan_network("python", {"port": image_port}, given)
        process.given |= variables
        process.settings = {"EMAIL_HOST": "localhost", "EMAIL_PORT": str(port)}
        process.settings |= {"SMTP_SERVER": "localhost", "SMTP_PORT": closed.getsockname()[1]}
        ask_queues._ServiceCalls(process).call_url("the broker", "queue", f"amqp://127.0.0.1:{port}", is_needed=True)
        ask_mail_server(process)
    lines = judge(process.facts).splitlines()
    assert [line.partition(" is port ")[0] for line in lines if not line.startswith(" ")] == expected
    assert in_network == []


def test_uploads_to_an_unknown_folder_are_named(process: LoadedProcess, tmp_path: Path) -> None:
    (tmp_path / "web.py").touch()
    process.lost_modules = [{"__name__": "web", "__file__": f"{tmp_path}/web.py", "UploadFile": object}]
    ask_folders(process)
    assert "warn: Could not ask about uploads" in judge(process.facts)


def test_a_folder_that_takes_no_file_stops(process: LoadedProcess) -> None:
    process.settings["UPLOAD_FOLDER"] = f"{process.request.archive}/photos"
    ask_folders(process)
    assert [folder.is_writable for folder in process.facts.folders] == [False]
    assert judge(ReleaseFacts(folders=[replace(process.facts.folders[0], is_used=True)])).startswith("stop")


def test_the_remedy_for_a_folder_keeps_what_the_application_has_written(tmp_path: Path) -> None:
    warning = judge(ReleaseFacts(folders=[FolderFact("STATE_DIR", "data", False, True)]))
    for folder, text in (("home", "written"), ("release", "committed")):
        (tmp_path / folder / "data").mkdir(parents=True)
        (tmp_path / folder / "data/orders").write_text(text)
    words = ["bash", "-c", warning.rpartition("build: ")[2]]
    subprocess.run(words, cwd=tmp_path / "release", env={"HOME": f"{tmp_path}/home"}, check=True)
    assert (tmp_path / "release/data/orders").read_text() == "written"


@pytest.mark.parametrize(
    ("facts", "line"),
    [
        (ReleaseFacts(lacks_async_url=True), 'DATABASE_URL = "postgresql+asyncpg://{database.location}"'),
        (ReleaseFacts(framework="django", refused_domains=["old.test"]), 'ALLOWED_HOSTS = ["shop.test", "old.test"]'),
        (ReleaseFacts(folders=[FolderFact("THUMB_FOLDER", "/srv/photos", False, True)]), "mkdir -p ~/photos"),
    ],
)
def test_a_remedy_is_complete(facts: ReleaseFacts, line: str) -> None:
    assert line in judge(facts)


@pytest.mark.parametrize("command", ["bin/start", "bash start"])
def test_a_start_script_may_run_the_worker(command: str) -> None:
    facts = ReleaseFacts(queues=[QueueFact("rq", "rq worker", True)])
    assert judge(facts, replace(SETUP, command=command)).startswith("warn")


def test_an_assignment_behind_a_test_is_not_exact(tmp_path: Path) -> None:
    script = replace_server('[ "$STAGE" = dev ] && export DEBUG=1; gunicorn a', "probe", tmp_path)
    assert script is not None
    assert not script.is_exact


def test_the_packed_probe_loads_read_only_and_shows_no_output(process: LoadedProcess, tmp_path: Path) -> None:
    code = "import os\nprint(os.environ['SIGNER'], flush=True)\nassert 'read_only=on' in os.environ['PGOPTIONS']"
    (tmp_path / "web.py").write_text(code)
    (tmp_path / "probe.pyz").write_bytes(pack_probe())
    words = [sys.executable, f"{tmp_path}/probe.pyz", json.dumps(asdict(process.request))]
    output = subprocess.check_output(words, cwd=tmp_path, env=process.given | {"PATH": os.defpath}, text=True)
    facts = parse_facts("ams", output)
    assert (facts.server, facts.load_error, KEY in output) == ("python", "", False)


@pytest.mark.parametrize(
    ("old", "stops"), [([KEY, COMMITTED], True), ([""], True), (["change-me"], True), (KEY, True), ([KEY, None], False)]
)
def test_a_fallback_key_must_be_secret_too(process: LoadedProcess, old: object, stops: bool) -> None:
    process.settings = {"SECRET_KEY": KEY, "SECRET_KEY_FALLBACKS": old}
    ask_keys(process)
    assert judge(process.facts).startswith("stop: A key in SECRET_KEY_FALLBACKS") == stops


def test_the_remedy_brings_the_driver_that_sqlalchemy_takes(
    process: LoadedProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    wanted = sqlalchemy.make_url("postgresql://").get_driver_name()
    monkeypatch.setattr(ask_databases, "find_spec", lambda name: name != wanted)
    process.given["DATABASE_URL"] = "postgresql://here"
    process.settings["url"] = "sqlite:///shop.db"
    ask_databases.ask_databases(process)
    assert process.facts.missing_driver == wanted
    assert f'[app] add "{wanted}' in judge(process.facts)


def test_an_address_without_a_port_needs_no_change_of_the_code() -> None:
    facts = ReleaseFacts(databases=[DatabaseFact("engine", "postgresql", "fails", True, "port 5432 failed")])
    facts.variables = [VariableFact(name, True) for name in ("DBHOST", "DBNAME", "DBUSER", "DBPASS")]
    assert judge(facts).endswith('[app.environment] PGPORT = "{database.port}"')


@pytest.mark.slow
def test_a_remedy_names_flasks_setting_and_its_file(
    process: LoadedProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "defaults.py").touch()
    app = flask.Flask("shop")
    names = {"SQLALCHEMY_DATABASE_URI": "sqlite:///shop.db"}
    app.config.update(names)
    process.lost_modules = [{"__name__": "defaults", "__file__": f"{tmp_path}/defaults.py", **names}]
    process.given["DATABASE_URL"] = "postgresql://here"
    monkeypatch.delitem(sys.modules, "django.conf", raising=False)
    monkeypatch.setattr(process, "find_instances", lambda module, _: [app] if module == "flask" else [])
    read_settings(process)
    ask_databases.ask_databases(process)
    assert 'in defaults.py: import os; SQLALCHEMY_DATABASE_URI = os.environ["DATABASE_URL"]' in judge(process.facts)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("use", "word"),
    [
        ('kind == "postgres"', "postgres"),
        ('f"django.db.backends.{kind}"', "postgresql"),
        ("", "django.db.backends.postgresql"),
    ],
)
def test_the_engine_is_spelled_as_the_project_does(process: LoadedProcess, tmp_path: Path, use: str, word: str) -> None:
    (tmp_path / "base.py").write_text(f'kind = os.getenv("DB_ENGINE")\n{use}')
    process.lost_modules = [{"__name__": "base", "__file__": f"{tmp_path}/base.py"}]
    process.given["DATABASE_URL"] = "postgresql://here"
    process.settings["url"] = "sqlite:///shop.db"
    process.facts.variables = [VariableFact(name, True) for name in ("DB_ENGINE", "DATABASE_URL")]
    ask_databases.ask_databases(process)
    assert f'DB_ENGINE = "{word}"' in judge(replace(process.facts, framework="django"))


def test_a_sqlite_file_that_stops_the_load_gets_a_remedy_that_works(process: LoadedProcess, tmp_path: Path) -> None:
    (tmp_path / "web.py").write_text("import sqlite3\nsqlite3.connect('data/tasks.db').execute('CREATE TABLE a (b)')")
    (tmp_path / "probe.pyz").write_bytes(pack_probe())
    given = process.given | {"PATH": os.defpath, "HOME": str(tmp_path)}
    words = [sys.executable, f"{tmp_path}/probe.pyz", json.dumps(asdict(process.request))]
    text = judge(parse_facts("ams", subprocess.check_output(words, cwd=tmp_path, env=given, text=True)))
    line = text.partition("start of build: ")[2].splitlines()[0]
    subprocess.run(["bash", "-c", f'{line} && "$0" web.py', sys.executable], cwd=tmp_path, env=given, check=True)
    assert (tmp_path / "tasks.db").stat().st_size


@pytest.mark.parametrize(
    "settings",
    [
        {"task_routes": {"shop.send": "mail"}},
        {"task_routes": [{"shop.*": {"queue": "mail"}}, "shop.route"]},
        {"task_routes": ([("shop.*", {"queue": "mail"})],)},
        {"beat_schedule": {"daily": {"task": "shop.send", "options": {"queue": "mail"}}}},
    ],
)
def test_celerys_worker_gets_each_declared_queue(
    process: LoadedProcess, monkeypatch: pytest.MonkeyPatch, settings: dict[str, object]
) -> None:
    app = celery.Celery("shop", set_as_current=False, fixups=[], changes=dict(settings))
    monkeypatch.setattr(process, "find_instances", lambda *_: [app])
    ask_queues._ask_celery(process, Mock())
    assert process.facts.queues[0].command.endswith(" --queues celery,mail")


def test_the_remedy_for_a_committed_sqlite_file_copies_it_once(tmp_path: Path) -> None:
    line = judge(ReleaseFacts(refused_sqlite="tasks.db")).partition("start of build: ")[2]
    for release in (tmp_path / "first", tmp_path / "second"):
        release.mkdir()
        (release / "tasks.db").write_text(release.name)
        subprocess.run(["sh", "-ec", line], cwd=release, env={"HOME": str(tmp_path)}, check=True)
        assert ((release / "tasks.db").is_symlink(), (release / "tasks.db").read_text()) == (True, "first")


def test_a_folder_that_the_release_cannot_make_is_named(
    process: LoadedProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{ask_folders.__module__}._takes_file", lambda _: False)
    process.settings = {"BASE_DIR": tmp_path, "EXPORT_DIR": tmp_path / "exports", "STATIC_DIR": tmp_path / "static"}
    ask_folders(process)
    assert [folder.setting for folder in process.facts.folders] == ["EXPORT_DIR"]


REAL = "q7Rk2mVx9LpZ4tYb8Nw3"


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("FIELD_ENCRYPTION_KEY", REAL, "stop: The key FIELD_ENCRYPTION_KEY is in git, so others can decrypt"),
        ("FERNET_KEYS", [REAL], "stop"),
        ("vault.aes_key", REAL.encode(), "stop"),
        ("URL_SIGNING_KEY", REAL, "stop"),
        ("PASSWORD_PEPPER", "change-me", "stop: The key PASSWORD_PEPPER is a placeholder"),
        ("STRIPE_SECRET_KEY", REAL, "warn: The key STRIPE_SECRET_KEY is in git"),
        ("SECURITY_PASSWORD_SALT", REAL, "warn"),
        ("FIELD_ENCRYPTION_KEY", KEY[::-1], ""),
        ("FIELD_ENCRYPTION_KEY", KEY, ""),
        ("FIELD_ENCRYPTION_KEY", "", ""),
        ("FERNET_KEYS", [KEY[::-1], REAL], ""),
        ("ENCRYPTION_KEY", "/etc/shop/key.pem", ""),
        ("ENCRYPTION_KEY_ID", REAL, ""),
        ("RECAPTCHA_PUBLIC_API_KEY", REAL, ""),
        ("STRIPE_SECRET_KEY", "sk_test_4eC39HqLyjWDarjt", ""),
        ("CSRF_TOKEN", "HTTP_X_CSRFTOKEN_NAME", ""),
        ("EMAIL_HOST_PASSWORD", "hats", ""),
    ],
)
def test_other_secrets_must_not_come_from_git(process: LoadedProcess, name: str, value: object, expected: str) -> None:
    committed = [REAL, "/etc/shop/key.pem", "sk_test_4eC39HqLyjWDarjt", "HTTP_X_CSRFTOKEN_NAME", "hats", ""]
    Path(process.request.archive).write_bytes(gzip.compress(repr(committed).encode()))
    process.settings = {"SECRET_KEY": KEY, name: value}
    ask_keys(process)
    text = judge(process.facts)
    assert text.startswith(expected) if expected else not text
    assert "openssl" not in text


def fail_database(error: str, *, has_backend: bool = True) -> list[DatabaseFact]:
    return [DatabaseFact("default", "postgresql", "fails", True, error, has_backend)]


@pytest.mark.parametrize(
    ("facts", "remedy"),
    [
        (ReleaseFacts(databases=fail_database("port 6432 failed: Connection refused")), "dj_database_url"),
        (ReleaseFacts(databases=fail_database('FATAL: database "shop" does not exist')), "dj_database_url"),
        (ReleaseFacts(databases=fail_database("server does not support SSL, but SSL was required")), "require SSL"),
        (ReleaseFacts(databases=fail_database('invalid connection option "hats"')), ""),
        (ReleaseFacts(databases=fail_database("No module named 'hats'", has_backend=False)), ""),
        (ReleaseFacts(databases=fail_database("psycopg", has_backend=False), missing_driver="psycopg"), "[binary]"),
        (ReleaseFacts(databases=[DatabaseFact("archive", "sqlite", "other", False)]), ""),
        (ReleaseFacts(load_error="OSError: cannot load library 'libpango'"), "[app.image]"),
        (ReleaseFacts(load_error="OSError: cannot load library 'libpango'", is_image=True), "in the image"),
        (ReleaseFacts(load_error="KeyError: '$KIND'", variables=[VariableFact("KIND", True)]), 'KIND = "pg" in'),
        (ReleaseFacts(services=[ServiceFact("CACHES", "cache", "port 1", False, has_wrong_address=False)]), ""),
        (ReleaseFacts(services=[ServiceFact("CACHES", "cache", "port 1", False)]), "CACHE_URL"),
        (ReleaseFacts(websocket_lack="library", is_image=True), 'in the image: install "websockets"'),
    ],
)
def test_a_remedy_appears_only_when_its_cause_was_seen(facts: ReleaseFacts, remedy: str) -> None:
    (finding,) = judge_release([replace(facts, framework="django")], replace(SETUP, environment={"KIND": "pg"}))
    assert remedy in "".join(finding.remedy) if remedy else not finding.remedy
    assert "before its migration" not in finding.text


@pytest.mark.parametrize(
    "facts",
    [
        ReleaseFacts(folders=[FolderFact("UPLOAD_FOLDER", "photos", False, True)]),
        ReleaseFacts(folders=[FolderFact("MEDIA_ROOT", "/srv/media", False, False)], framework="django"),
        ReleaseFacts(refused_write=FolderFact("", "data/uploads", False, True)),
    ],
)
def test_no_folder_of_one_machine_is_offered_for_uploads(facts: ReleaseFacts) -> None:
    text = judge(facts)
    assert ("in a bucket" in text, "/home" in text, "~/" in text) == (True, False, False)


@pytest.mark.parametrize(
    ("setting", "path", "framework", "verdict"),
    [
        ("UPLOAD_FOLDER", "/home/photos", "flask", "stop"),
        ("UPLOAD_FOLDER", "/home/templates", "flask", "stop"),
        ("UPLOAD_FOLDER", "/tmp/incoming", "flask", "warn"),
        ("TEMP_UPLOAD_DIR", "/home/incoming", "flask", "warn"),
        ("MEDIA_ROOT", "/tmp/media", "django", "stop"),
    ],
)
def test_uploads_on_a_disk_stop_unless_they_may_only_pass_through(
    setting: str, path: str, framework: str, verdict: str
) -> None:
    facts = ReleaseFacts(folders=[FolderFact(setting, path, True, True)], framework=framework)
    assert judge(facts).startswith(verdict)


@pytest.mark.parametrize("has_bucket", [False, True])
def test_the_remedy_names_the_table_only_if_it_is_missing(has_bucket: bool) -> None:
    facts = ReleaseFacts(folders=[FolderFact("UPLOAD_FOLDER", "/home/photos", True, True)])
    (finding,) = judge_release([facts], replace(SETUP, has_bucket=has_bucket))
    assert ("[uploads]" in str(finding), "AWS_STORAGE_BUCKET_NAME" in str(finding)) == (not has_bucket, True)


def test_the_probe_knows_an_images_archive() -> None:
    assert IMAGE_FILE.encode() == project_files.IMAGE_FILE
