"""The user's secrets: from their file, through systemd's parser, to the right machines."""

import ctypes
from itertools import takewhile
from pathlib import Path

import pytest
import tomlkit
from dotenv import dotenv_values

from flightmode.config import parse_config
from flightmode.errors import AppSecretsWrong, FileUnsafe
from flightmode.model.app import app_paths
from flightmode.model.app.database_url import strip_sqlalchemy_driver
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.machines.provision.environment import (
    build_app_environment,
    read_app_secrets,
    recover_secrets_file,
    render_environment_file,
)
from flightmode.pki import read_secret, write_private
from flightmode.provision.desired.desired_state import Ownership
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.commands import flightmode
from tests.unit.provision.plan_setup import TEXT

APP = '\n[app]\ncommand = "serve"\nsecrets_file = "app.env"\n'
CONFIG = parse_config(TEXT + APP, name="it")
TYPED = r"""# A comment.
export PLAIN = two words  # and a comment

DJANGO='k#$y%n`${PLAIN}`"\d'
PEM="-----BEGIN
  zurück 🔑
END----- "
PATH_LIKE=C:\new\$x#1\
ESCAPED="a\tb\n\\\"c"
EMPTY=
"""
MEANT = {
    "PLAIN": "two words",
    "DJANGO": 'k#$y%n`two words`"\\d',
    "PEM": "-----BEGIN\n  zurück 🔑\nEND----- ",
    "PATH_LIKE": "C:\\new\\$x#1\\",
    "ESCAPED": 'a\tb\n\\"c',
    "EMPTY": "",
}


def read(home: Path, content: bytes) -> dict[str, str]:
    write_private(home / "app.env", content)
    return read_app_secrets(CONFIG, home)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_file_is_read_as_people_save_it(tmp_path: Path, encoding: str, end: str) -> None:
    assert read(tmp_path, TYPED.replace("\n", end).encode(encoding)) == MEANT


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("URL=smtp://shop:${FM_PASSWORD}@mail", "smtp://shop:p$x@mail"),
        ('export URL="${FM_PASSWORD:-other}/${FM_EMPTY:-other}/${FM_UNSET:-other}"', "p$x//other"),
        ("URL=a\nURL=${URL}b\nFM_PASSWORD=later", "ab"),
        ("URL=$FM_PASSWORD$$${", "$FM_PASSWORD$$${"),
        ("FM_TEXT=${:-$}{FM_PASSWORD}\nURL=${FM_TEXT}", "${FM_PASSWORD}"),
    ],
)
def test_a_file_means_what_python_dotenv_makes_of_it_on_any_computer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, value: str
) -> None:
    content = f"FM_PASSWORD=p$x\nFM_EMPTY=\n{line}\n".encode()
    secrets = read(tmp_path, content)
    assert (secrets["URL"], secrets) == (value, dotenv_values(tmp_path / "app.env"))
    for name in ("FM_PASSWORD", "FM_EMPTY", "FM_UNSET", "URL"):
        monkeypatch.setenv(name, "the operator's")
    assert read(tmp_path, content) == secrets


def test_a_value_that_grows_too_long_is_refused(tmp_path: Path) -> None:
    with pytest.raises(AppSecretsWrong, match="line 18 has a value of more than 128 kB"):
        read(tmp_path, b"A=a\n" + b"A=${A}${A}\n" * 60)


def test_the_parser_of_systemd_reads_each_value_unchanged(tmp_path: Path) -> None:
    values = {**MEANT, "ALL": "".join(map(chr, range(1, 256))), "CONTINUED": "a\\\n#b\r\n"}
    (tmp_path / "environment").write_bytes(render_environment_file(values))
    systemd = ctypes.CDLL(str(next(Path("/usr/lib").glob("*/systemd/libsystemd-shared-*.so"))))
    found = ctypes.POINTER(ctypes.c_char_p)()
    assert systemd.load_env_file(None, bytes(tmp_path / "environment"), ctypes.byref(found)) == 0
    lines = list(takewhile(bool, (found[index] for index in range(100))))
    assert lines == [f"{name}={values[name]}".encode() for name in sorted(values)]
    assert all(systemd.env_assignment_is_valid(line) & 0xFF for line in lines)


def test_a_lost_file_is_rebuilt_from_a_machine_s_environment(tmp_path: Path) -> None:
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "secrets" / "app", "password")
    values = {**MEANT, "TRICKY": 'a\r\\$\nB="c"\n', "BRACES": "$${PLAIN}\\${A:-${B}}${C:?}${"}
    text = recover_secrets_file(render_environment_file({**values, "PORT": "1"}), CONFIG, tmp_path)
    assert read(tmp_path, text.encode()) == values


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ('KEY="hunter2', "is not NAME=value"),
        ("hunter2", "is not NAME=value"),
        ("KEY: hunter2", "is not NAME=value"),
        ("hunter2/x+==", "has no valid name"),
        ("DATABASE_URL=hunter2", "sets DATABASE_URL, which Flightmode sets itself"),
        ("export PORT=1", "sets PORT"),
        ("KEY=a${hunter2}", r"\(KEY\) uses a variable that no line above it sets"),
        ("KEY='${HOME}hunter2'", r"\(KEY\) uses a variable that no line above it sets"),
        ("KEY=${LATER}\nLATER=hunter2", r"\(KEY\) uses a variable that no line above it sets"),
        ("KEY=${DATABASE_URL:-hunter2}", r"\(KEY\) uses a variable that Flightmode or"),
        ("KEY=${A:?hunter2}", r"\(KEY\) has a form of"),
        ("KEY=${hunter2:-${A}}", r"\(KEY\) has a form of"),
        ("KEY=hunter2\uffff", "has a Unicode noncharacter"),
        pytest.param("KEY=" + "hunter2" * 20_000, "has a value of more than 128 kB", id="long"),
    ],
)
def test_a_wrong_line_is_named_and_never_quoted(tmp_path: Path, line: str, why: str) -> None:
    with pytest.raises(AppSecretsWrong, match=f"line 4 {why}") as raised:
        read(tmp_path, f"A=1\n\n\n{line}\n".encode())
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("name", ["CACHE_URL", "QUEUE_URL", "REGION"])
def test_a_default_never_hides_a_variable_that_the_application_has(tmp_path: Path, name: str) -> None:
    config = parse_config(f'{TEXT}{APP}environment = {{REGION = "eu"}}\n[cache]\nmemory_mb = 64\n', name="it")
    write_private(tmp_path / "app.env", f"KEY=${{{name}:-localhost}}")
    with pytest.raises(AppSecretsWrong, match="uses a variable that Flightmode or"):
        read_app_secrets(config, tmp_path)


def test_a_file_that_is_missing_or_open_to_others_is_refused(tmp_path: Path) -> None:
    with pytest.raises(AppSecretsWrong, match=r"is missing.*restore the", check=lambda e: e.hint_text[:3] == "ls "):
        read_app_secrets(CONFIG, tmp_path)
    write_private(tmp_path / "app.env", "A=1")
    (tmp_path / "app.env").chmod(0o640)
    with pytest.raises(FileUnsafe, match="can be read by others"):
        read_app_secrets(CONFIG, tmp_path)


def test_only_root_on_the_application_s_machines_gets_the_secrets(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    document = tomlkit.parse(toml.read_text())
    document["entry"] = {"machines": ["fra"], "port": 8123}
    document["app"] = {"command": "serve", "secrets_file": "app.env"}
    toml.write_text(tomlkit.dumps(document))
    assert "app.env is missing" in flightmode(capsys, "check", "--config", toml, "--json").out
    write_private(toml.parent / "app.env", "KEY=hunter2\n")
    config = load_cluster_dir(toml).config
    hosts = [build_desired_host(config, name, load_host_bundle(config, toml, name)) for name in config.nodes]
    files = [(host.name, file) for host in hosts for file in (*host.files, *host.app_files)]
    ((name, file),) = (each for each in files if b"hunter2" in each[1].content)
    assert (name, file.path, file.owned) == (
        "fra",
        app_paths.ENVIRONMENT,
        Ownership(0o600, "root:root"),
    )
    url = f"postgresql://app:{read_secret(toml.parent / 'secrets', 'app')}@127.0.0.1:6432/app"
    assert {f'DATABASE_URL="{url}"', 'PORT="8123"'} < {*file.content.decode().splitlines()}

    ran = flightmode(capsys, "logs", "--app", "--node", "ams", "--config", toml, "--json")
    assert "choose from: fra" in ran.error["message"]


PARTS = """
[app.environment]
DB = "{database.user}:{database.password} at {database.host}:{database.port}/{database.name}"
DATABASE_URL = "postgresql+asyncpg://{database.location}"
REDIS = '{"at": "{cache.host}:{cache.port}"}'

[cache]
memory_mb = 64
"""


def test_placeholders_follow_the_password_and_never_become_secrets_of_the_user(
    tmp_path: Path,
) -> None:
    config = parse_config(TEXT + APP + PARTS, name="it")
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "app.env", "KEY=k\n")
    for password, escaped in (("old", "old"), ("n@w/{a.b}", "n%40w%2F%7Ba.b%7D")):
        write_private(tmp_path / "secrets" / "app", password)
        found, location = (
            build_app_environment(config, tmp_path),
            f"app:{escaped}@127.0.0.1:6432/app",
        )
        assert found["DB"] == f"app:{password} at 127.0.0.1:6432/app"
        assert found["DATABASE_URL"] == f"postgresql+asyncpg://{location}"
        assert strip_sqlalchemy_driver(found["DATABASE_URL"]) == f"postgresql://{location}"
    assert found["REDIS"] == '{"at": "127.0.0.1:6379"}'
    assert recover_secrets_file(render_environment_file(found), config, tmp_path) == 'KEY="k"\n'
    write_private(tmp_path / "app.env", "\nDB=mine\n")
    with pytest.raises(AppSecretsWrong, match=r"line 2 sets DB, and so does \[app.environment\]"):
        read_app_secrets(config, tmp_path)
