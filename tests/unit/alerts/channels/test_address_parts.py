"""Addresses mean what they mean to Apprise, and those of older releases still work."""

import sys
from dataclasses import replace

import pytest

from flightmode.alerts.channels import address_parser
from flightmode.alerts.channels.address_parser import NotifyAddressParts, parse_address
from flightmode.alerts.channels.apprise_child import parse_address_parts
from flightmode.alerts.channels.build_channels import build_channel
from flightmode.errors import AddressWrong

OWN = "https://push.example"


def by_apprise(address: str) -> NotifyAddressParts | None:
    found = parse_address_parts(address)
    return NotifyAddressParts(**found) if found else None


@pytest.fixture
def _in_this_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(address_parser, "_parse_with_apprise", by_apprise)


@pytest.mark.usefixtures("_in_this_process")
@pytest.mark.parametrize(
    ("address", "parts"),
    [
        ("ntfys://jo:p%40ss@push.example/a", NotifyAddressParts(["a"], "", OWN, "jo", "p@ss")),
        ("ntfys://jo:p%2541@push.example/a", NotifyAddressParts(["a"], "", OWN, "jo", "p%41")),
        ("ntfys://push.example:8443/a/b", NotifyAddressParts(["a", "b"], "", f"{OWN}:8443")),
        ("ntfys://:tk_1@push.example/a?auth=token", NotifyAddressParts(["a"], "tk_1", OWN)),
        ("ntfy://one/two?mode=cloud", NotifyAddressParts(["one", "two"])),
        ("tgram://123:abc/77/-88", NotifyAddressParts(["-88", "77"], "123:abc")),
        ("tgram://bot123:abc/77:5", NotifyAddressParts(["77:5"], "123:abc")),
        ("tgram://123:abc/?to=77", NotifyAddressParts(["77"], "123:abc")),
        ("tgram://123:abc/@shop", NotifyAddressParts(["@shop"], "123:abc")),
        (
            "pover://jo@token/phone/watch",
            NotifyAddressParts(["jo"], "token", devices="phone,watch"),
        ),
        ("pover://jo@token?priority=high", NotifyAddressParts(["jo"], "token")),
        # Apprise alone would send these elsewhere, or not at all.
        ("ntfy://tk_1@ntfy.sh/a?priority=max", NotifyAddressParts(["a"], "tk_1")),
        ("ntfys://oldtoken@push.example/a", NotifyAddressParts(["a"], "oldtoken", OWN)),
        ("ntfy://-odd-/a?priority=max", NotifyAddressParts(["a"], "", "http://-odd-")),
        ("ntfy://[::1]:81/a", NotifyAddressParts(["a"], "", "http://[::1]:81")),
        ("ntfys://jo:p@ss@push.example/a", NotifyAddressParts(["a"], "", OWN, "jo", "p@ss")),
        ("ntfys://tk_1@push.example/a?mode=cloud", NotifyAddressParts(["a"], "tk_1", OWN)),
        ("ntfy://ntfy.sh/a/json", NotifyAddressParts(["a"])),
        ("pover://jo@token#phone", NotifyAddressParts(["jo"], "token")),
        ("tgram://token/77", NotifyAddressParts(["77"], "token")),
    ],
)
def test_an_address_reaches_all_that_it_names(address: str, parts: NotifyAddressParts) -> None:
    found = parse_address(address)
    assert replace(found, targets=sorted(found.targets)) == parts


@pytest.mark.parametrize(
    "address",
    [
        "ntfy://Shop-7d1",
        "ntfy://shop?token=tk_1",
        "ntfy://10.0.0.1:81/shop/",
        "ntfys://tk_1@push.example/shop",
        "tgram://123:a-b_c/-77",
        "pover://Jo@Token",
    ],
)
def test_apprise_agrees_on_the_plain_forms(address: str) -> None:
    assert parse_address(address) == by_apprise(address)


@pytest.mark.slow
def test_apprise_reads_in_a_process_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    assert parse_address("tgram://123:abc/77/88").targets == ["77", "88"]
    monkeypatch.setattr(sys, "executable", "/bin/false")
    assert parse_address("tgram://123:abc/77/99").targets == ["99"], "without it, one chat is still reached"
    assert parse_address("ntfys://jo:p%2F@push.example/a") == NotifyAddressParts(["a"], "", OWN, "jo", "p/")


@pytest.mark.usefixtures("_in_this_process")
@pytest.mark.parametrize("password", ["s3cret/x", "s3cret/x/y", "s3cret#x", "s3cret?x"])
def test_a_password_is_never_taken_for_a_server_or_a_topic(password: str) -> None:
    with pytest.raises(AddressWrong, match="%2F") as wrong:
        build_channel(f"ntfys://jo:{password}@push.example/a")
    assert "s3cret" not in wrong.value.message
