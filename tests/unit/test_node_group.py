"""PostgreSQL's programs and links reach no secret, though the agent does."""

import os
from pathlib import Path

import pytest

from flightmode import process
from flightmode.postgres.system import durable_file_operations
from flightmode.process import secrets_unix_group, symlink_safe_path
from flightmode.process.landlock import has_landlock
from flightmode.process.symlink_safe_path import GuardedPath


@pytest.fixture
def key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A secret, and a link to it in the data directory.  This process has the node's group."""
    for name in ("secrets", "data"):
        (tmp_path / name).mkdir()
    (tmp_path / "secrets/key").write_text("marker")
    (tmp_path / "data/link").symlink_to(tmp_path / "secrets/key")
    for module in (secrets_unix_group, symlink_safe_path):
        monkeypatch.setattr(module, "CLOSED", (str(tmp_path / "secrets"),))
    monkeypatch.setattr(secrets_unix_group, "find_node_group", os.getegid)
    return tmp_path / "secrets/key"


@pytest.mark.skipif(not has_landlock(), reason="this kernel has no Landlock")
async def test_a_program_of_postgres_reads_only_the_secrets_that_it_is_given(key: Path) -> None:
    async def run_script(script: str, *reads: Path) -> str:
        user = process.ProgramUser(os.geteuid(), os.getegid(), reads)
        argv = ("/bin/sh", "-c", f"cd $0 && {script}", str(key.parents[1]))
        return (await process.run_program(argv, {"PATH": os.defpath}, user=user)).output

    for way in ("secrets/key", "data/link", f"/proc/{os.getpid()}/root{key}"):
        assert await run_script(f"cat {way}") == ""
    assert await run_script("ln secrets/key data/hard; cat data/hard") == ""
    assert await run_script("mkdir data/d; echo own >data/f; ln data/f data/d; cat data/d/f") == "own\n"
    assert await run_script("cat secrets/key", key) == "marker"
    assert (await process.run_program(("/bin/cat", str(key)), {})).output == "marker"


def test_a_link_in_the_data_directory_opens_no_secret(key: Path) -> None:
    data = GuardedPath(key.parents[1] / "data")
    (data / "own").write_text("own")
    assert (data / "own").read_text() == "own"
    for link in (data / "link", (data / "own").with_name("link"), *data.glob("l*")):
        with pytest.raises(PermissionError, match="a secret of the node"):
            link.read_bytes()


def test_a_copy_follows_no_link_to_a_secret_or_an_environment(key: Path) -> None:
    data = key.parents[1] / "data"
    (data / "environment").symlink_to("/proc/self/environ")
    for name in ("link", "environment"):
        with pytest.raises(PermissionError, match="a secret of the node"):
            durable_file_operations.copy(data / name, data / "copy")
    assert not (data / "copy").exists()
