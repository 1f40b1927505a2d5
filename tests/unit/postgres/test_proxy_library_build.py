"""When the proxy's library needs a new build."""

from pathlib import Path

import pytest

from flightmode.postgres.proxy_library import build
from flightmode.postgres.proxy_library.installation import PostgresInstallation


@pytest.mark.parametrize("name", ["flightmode.c", "flightmode.h"])
def test_the_build_id_follows_the_text_of_a_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """Otherwise a node would keep its old library after an upgrade."""
    postgres = PostgresInstallation("postgres (PostgreSQL) 15.4", *[tmp_path] * 5)
    monkeypatch.setattr(build, "SOURCES", tmp_path)

    def id_of(text: str) -> bytes:
        (tmp_path / name).write_text(text)
        return build.compute_build_id(postgres)

    assert id_of("int old;") == id_of("int old;") != id_of("int new;")
