"""What a new HAProxy forwards.  `tests/integration/test_entry_without_health_page.py` shows the effect."""

from flightmode.model.web.entry import EntryMachine, EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import HaproxyPlan, HaproxySetup
from flightmode.parts.entry.rules.haproxy_config import render_haproxy_config


def rules_of(section: str, start: str) -> list[str]:
    machines = (EntryMachine("a", "2001:db8::a", ()),)
    site = EntrySite(("shop.test",), machines, health_path="/a%20b", has_health_page=False)
    setup = HaproxySetup(EntrySettings("a", site, (), revoked=(7,)), "page", 1, "peer", "ca", has_ipv6=True)
    text = render_haproxy_config(HaproxyPlan(setup, "site")).rpartition(f"\n{section}\n")[2].partition("\n\n")[0]
    return [line for line in map(str.strip, text.splitlines()) if line.startswith(start)]


def test_a_forwarded_probe_skips_no_rule_but_its_answers() -> None:
    allow, *skipped = rules_of("frontend https", "http-request")[-3:]
    assert (
        allow.removeprefix("http-request allow if ")
        == "health !staging METH_GET { nbsrv(apps) gt 0 } !{ var(proc.any_answered) -m found }"
    )
    assert all(" if health !staging" in each for each in skipped)
    assert rules_of("frontend https", "use_backend")[0] == "use_backend first-probes if health !staging"


def test_only_a_listed_entry_that_is_not_revoked_gets_its_check_through() -> None:
    assert rules_of("frontend peers", "http-request")[:2] == [
        "http-request deny deny_status 403 if revoked",
        "http-request allow if listed check !staging { srv_is_up(local/app) } !{ var(proc.own_answered) -m found }",
    ]
    assert rules_of("frontend peers", "use_backend")[0] == "use_backend first-checks if check !staging"


def test_the_page_is_asked_for_but_never_shown() -> None:
    assert rules_of("backend first-probes", "http-request set-pathq") == ["http-request set-pathq '/a%%20b?&'"]
    failure, note, success = rules_of("backend first-probes", "http-response")
    assert failure.startswith("http-response return status 503 if ")
    assert (note, success) == ("http-response set-var(proc.any_answered) bool(true)", "http-response return status 200")
    assert rules_of("backend first-checks", "http-response") == [note, note.replace("any", "own"), success]
