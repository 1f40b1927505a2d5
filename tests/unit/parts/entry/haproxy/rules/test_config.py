"""HAProxy's configuration.  `tests/integration/test_entry.py` shows what HAProxy does with it."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.errors import HaproxyRefuses
from flightmode.model.web.entry import EntryMachine, EntryRequests, EntrySite, MachineDrain, MaintenanceMode
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import HaproxyPlan, HaproxySetup
from flightmode.parts.entry.haproxy.rules.config import plan_marker_backend, render_haproxy_config

MACHINES = tuple(EntryMachine(name, f"2001:db8::{name}", ()) for name in "abc")


def plan_of(**changed: Any) -> HaproxyPlan:
    site = replace(EntrySite(("shop.test",), MACHINES), **changed)
    return HaproxyPlan(HaproxySetup(EntrySettings("b", site, ()), "page", 1, "peer", "ca", has_ipv6=True), "site")


def lines_of(plan: HaproxyPlan, start: str) -> list[str]:
    return [line for line in map(str.strip, render_haproxy_config(plan).splitlines()) if line.startswith(start)]


def test_the_own_application_comes_first_and_then_the_next_machines() -> None:
    own, *others = lines_of(plan_of(), "server on.")
    assert own.startswith("server on.b 127.0.0.1:8000 weight 1 check ")
    # gunicorn closes an idle connection after two seconds, perhaps under a POST.
    assert own.endswith(" pool-max-conn 0")
    for line, name in zip(others, "ca", strict=True):
        assert line.startswith(f"server on.{name} [2001:db8::{name}]:8443 weight 1 backup ")
        assert " verify required " in line
        assert f" verifyhost entry.{name} " in line
    assert all("error-limit 1 on-error mark-down" in each for each in (own, *others))


def test_a_request_is_repeated_only_if_it_is_safe_or_was_never_sent() -> None:
    *to_router, to_apps = lines_of(plan_of(), "retry-on")
    assert ({*to_router}, to_apps) == ({"retry-on conn-failure 502"}, "retry-on conn-failure")
    assert "retries 3" in lines_of(plan_of(), "retries")
    assert {*lines_of(plan_of(), "option redispatch")} == {"option redispatch 1"}
    (guard,) = {*lines_of(plan_of(), "http-request disable-l7-retry")}
    assert guard.endswith("unless { method GET HEAD OPTIONS }")


def test_only_a_safe_request_without_a_body_can_reach_the_backend_that_skips_the_router() -> None:
    *_, writing, direct = lines_of(plan_of(has_scheduler=True), "use_backend")[:7]
    assert writing == "use_backend writing-customers unless { method GET HEAD OPTIONS }"
    assert direct.startswith("use_backend direct-customers if !sized ")


def test_only_a_withdrawal_of_this_entry_needs_a_reload() -> None:
    plan = plan_of()
    switches = EntryRequests((MachineDrain("a"), MachineDrain("b", app_only=True)), MaintenanceMode())
    assert plan_marker_backend(replace(plan, wishes=switches)) == plan_marker_backend(plan)
    assert lines_of(plan, "option idle-close-on-response")
    assert lines_of(plan, "bind 0.0.0.0:443")[0].endswith(" alpn h2,http/1.1")
    withdrawn = replace(plan, wishes=EntryRequests((MachineDrain("b"),)))
    assert plan_marker_backend(withdrawn) != plan_marker_backend(plan)
    assert lines_of(withdrawn, "bind [::]:443 v6only")[0].endswith(" alpn http/1.1")
    assert not lines_of(withdrawn, "option http-keep-alive")


def test_only_listed_networks_may_name_the_client() -> None:
    assert lines_of(plan_of(), "acl trusted") == ["acl trusted always_false"] * 2
    plan = plan_of(trusted_proxies=("192.0.2.7/24", "2001:db8::/32"))
    assert (
        lines_of(plan, "acl trusted")
        == [
            "acl trusted src 192.0.2.0/24",
            "acl trusted src 2001:db8::/32",
        ]
        * 2
    )


def test_no_cap_counts_the_nodes_or_the_entries() -> None:
    machines = (EntryMachine("b", "web.internal", ("192.0.2.1",)),)
    settings = EntrySettings("b", EntrySite(("shop.test",), machines), ("https://[2001:db8::1]:8008",))
    plan = replace(plan_of(), setup=replace(plan_of().setup, settings=settings))
    assert {*lines_of(plan, "acl own ")} == {"acl own src 2001:db8::1", "acl own src 192.0.2.1"}


def test_a_client_behind_one_cdn_cannot_send_the_header_of_another() -> None:
    plan = plan_of(trusted_proxies=("192.0.2.0/24",))
    for name in ("CF-Connecting-IP", "True-Client-IP", "Fastly-Client-IP"):
        assert lines_of(plan, f"http-request del-header {name} unless trusted")
        assert lines_of(plan, f"http-request replace-header {name} .* %[var(txn.client)]")


def test_a_worker_from_before_a_reload_ends() -> None:
    assert lines_of(plan_of(), "hard-stop-after 24h")


def test_the_home_page_as_health_path_is_closed_to_customers_during_maintenance() -> None:
    assert lines_of(plan_of(health_path="/"), "use_backend probes")[0].endswith("health probe")


def test_challenges_go_to_the_application_if_the_certificate_is_the_users() -> None:
    plan = replace(plan_of(has_own_certificate=True), thumbprint="t")
    assert "acme-challenge" not in render_haproxy_config(plan)


@pytest.mark.parametrize(
    "plan",
    [
        plan_of(health_path="/a\n    server evil 192.0.2.1:80"),
        plan_of(domains=("a\nb",)),
        plan_of(domains=()),
        plan_of(trusted_proxies=("-f /etc/passwd",)),
        plan_of(machines=(*MACHINES, EntryMachine("d", "$HOME", ()))),
        plan_of(machines=(*MACHINES, EntryMachine("d e", "d", ()))),
        plan_of(machines=MACHINES[:1]),
        replace(plan_of(), thumbprint="%[env(HOME)]"),
    ],
)
def test_a_value_that_would_not_stay_text_is_refused(plan: HaproxyPlan) -> None:
    with pytest.raises(HaproxyRefuses):
        render_haproxy_config(plan)


def test_an_application_vouches_only_while_its_own_check_passes() -> None:
    plan = plan_of(has_health_page=False, machines=(MACHINES[1], EntryMachine("a.b", "192.0.2.1", ())))
    vouching = lines_of(plan, "http-request return status 200 if health !staging")
    checked = ("apps/on.b", "apps/on.a.b", "local/app")
    assert [each.split()[8] for each in vouching] == [f"srv_is_up({each})" for each in checked]
    # A bare dot would also match the machine a-b.
    assert "regsub(^on[.]a[.]b=,)" in render_haproxy_config(plan)


def test_an_ordinary_page_that_fails_leaves_the_machine_as_the_last_resort() -> None:
    plan = plan_of(health_path="/", has_health_page=False)
    preferred, patient = (line.split()[-1] for line in lines_of(plan, "http-check expect"))
    assert (preferred, patient) == ("200-399,401-499", "200-599")
    assert lines_of(plan, "acl health")[0].endswith(" '/.well-known/flightmode-probe'")
    assert ["uri '/?&' " in each for each in lines_of(plan, "http-check send")] == [True, True]
    assert "?&" not in render_haproxy_config(plan_of())
    assert "if health" not in render_haproxy_config(plan_of())
