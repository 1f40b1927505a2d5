import pytest

from tests.unit.parts.app.deploy.two_machines import Site


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> Site:
    """Both machines serve release a."""
    made = Site(monkeypatch)
    await made.deploy("a")
    return made
