"""The secret for CI, as people paste it."""

import io
import tarfile
import textwrap

import pytest

from flightmode.config.app import Frontend
from flightmode.errors import CiSecretInvalid
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.parts.app.deploy.ci.secret import (
    SECRET_VARIABLE,
    CiAccess,
    load_ci_access,
    parse_ci_secret,
    render_ci_secret,
)
from flightmode.parts.app.release.source.frontend import build_frontend

ACCESS = CiAccess("main", "github", {"ams": NodeContact("2001:db8::1", 8008)}, "the CA", "the private key")
SECRET = render_ci_secret(ACCESS)
LINES = textwrap.wrap(SECRET, 30, break_on_hyphens=False)
PASTED = {
    "newline": f"{SECRET}\n",
    "CRLF": f"{SECRET}\r\n",
    "double quotes": f'"{SECRET}"',
    "single quotes": f" '{SECRET}'\n",
    "curly quotes": f"\u201c{SECRET}\u201d",
    "byte order mark": f"\ufeff{SECRET}",
    "wrapped": "\r\n  ".join(LINES),
    "continued": "\\\n".join(LINES),
    "assignment": f'{SECRET_VARIABLE}="{SECRET}"',
}


@pytest.mark.parametrize("way", PASTED)
def test_a_pasted_secret_works(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SECRET_VARIABLE, PASTED[way])
    assert load_ci_access() == ACCESS


def test_a_secret_that_is_cut_off_anywhere_is_refused_and_not_quoted() -> None:
    for length in range(len("fmci1_"), len(SECRET)):
        with pytest.raises(CiSecretInvalid, match="cut off") as refused:
            parse_ci_secret(SECRET[:length])
        assert SECRET[6:12] not in str(refused.value)


def test_another_secret_is_refused_and_not_quoted() -> None:
    with pytest.raises(CiSecretInvalid, match="does not begin") as refused:
        parse_ci_secret("hunter2")
    assert "hunter2" not in str(refused.value)


def test_an_empty_variable_is_an_error_and_a_missing_one_is_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SECRET_VARIABLE, "")
    with pytest.raises(CiSecretInvalid, match="empty"):
        load_ci_access()
    monkeypatch.delenv(SECRET_VARIABLE)
    assert load_ci_access() is None


def test_a_traceback_does_not_show_the_key() -> None:
    assert "private key" not in repr(ACCESS)


def test_the_build_of_a_front_end_does_not_get_the_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SECRET_VARIABLE, SECRET)
    repository = io.BytesIO()
    with tarfile.open(fileobj=repository, mode="w") as files:
        files.addfile(tarfile.TarInfo("package.json"))
    built = build_frontend(repository.getvalue(), "", Frontend(command="mkdir dist && env > dist/env", output="dist"))
    assert b"PATH=" in built["env"]
    assert SECRET.encode() not in built["env"]
