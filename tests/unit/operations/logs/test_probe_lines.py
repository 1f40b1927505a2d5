"""Which access lines are hidden.  tests/integration/test_hidden_probes.py has the real journal."""

import re
from urllib.parse import parse_qs, urlsplit

import pytest

from flightmode.config import parse_config
from flightmode.model.web.entry import mark_as_probe
from flightmode.operations.logs.probe_lines import build_shown_pattern
from tests.unit.operations.logs.probe_lines_setup import FORMATS, MARKED, ORDINARY, format_line
from tests.unit.parts.app.deploy.one_off_setup import TOML


def is_shown(line: str, setting: str = ORDINARY) -> bool:
    return re.search(build_shown_pattern(parse_config(TOML + setting)), line) is not None


@pytest.mark.parametrize("server", FORMATS)
@pytest.mark.parametrize(("setting", "target"), [(ORDINARY, MARKED), ('health_path = "/health/"', "/health/")])
def test_only_a_probe_that_has_passed_is_hidden(server: str, setting: str, target: str) -> None:
    probe = format_line(server, target)
    assert not is_shown(probe, setting)
    assert is_shown(format_line(server, target, status=404), setting) == (setting != ORDINARY)
    for line in (
        *(format_line(server, target, status=each) for each in (400, 429, 500, 503)),
        format_line(server, target, method="POST"),
        format_line(server, f"/admin{target}"),
        format_line(server, "/", agent="Firefox"),
        format_line("gunicorn", "/shop", agent=probe),
        f"{probe}\nTraceback",
        f"ERROR too slow: {probe}",
        "",
    ):
        assert is_shown(line, setting), line


@pytest.mark.parametrize("server", FORMATS)
@pytest.mark.parametrize("path", ["/", "/login/", "/signup"])
def test_customers_are_shown_on_a_health_page_that_they_may_visit(server: str, path: str) -> None:
    assert is_shown(format_line(server, path, agent="Firefox"), f'health_path = "{path}"')


def test_a_stranger_on_the_health_page_is_shown_and_a_node_is_not() -> None:
    assert is_shown(format_line("gunicorn", "/health", agent="curl"), "")
    assert not is_shown(format_line("uvicorn", "/health", ip="127.0.0.2"), "")
    for address in ("127.0.0.22", "203.0.113.9", "2001:db8::1", "2001:db8:1:2:3:4:5:6"):
        assert is_shown(format_line("uvicorn", "/health", ip=address), "")
        assert is_shown(format_line("uvicorn", ip=address))


@pytest.mark.parametrize(("path", "parameters"), [("/", {}), ("/hats?size=7", {"size": ["7"]})])
def test_the_mark_gives_a_page_no_further_parameter(path: str, parameters: dict[str, list[str]]) -> None:
    assert parse_qs(urlsplit(mark_as_probe(path)).query, keep_blank_values=True) == parameters
