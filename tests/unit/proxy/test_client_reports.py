"""When a proxy tells the nodes that its clients are not served, and when it is silent."""

from typing import Any

from flightmode.proxy.client_reports import Complaint, complaint


def seen(
    *,
    expired: int = 0,
    refused: dict[str, int] | None = None,
    draining: bool = False,
    **pool: Any,
) -> dict[str, Any]:
    calm = {"paused": False, "oldest_wait_s": 0.0, "failure": None, "transactions": 100}
    return {
        "draining": draining,
        "holds": {"expired": expired},
        "logins": {"refused": refused or {}},
        "pools": [{**calm, **pool}],
    }


def test_a_proxy_whose_clients_are_served_is_silent() -> None:
    assert complaint(seen(), seen(transactions=200)) is None
    assert complaint(seen(expired=7), seen(expired=7, oldest_wait_s=0.4)) is None


def test_who_waits_in_vain_is_told_with_the_reason() -> None:
    now = seen(expired=2, oldest_wait_s=31.26, failure="10.0.0.1: refused")
    assert complaint(seen(), now) == Complaint(2, 31.3, False, "10.0.0.1: refused")


def test_others_may_get_through() -> None:
    found = complaint(seen(), seen(refused={"53300": 4}, transactions=101))
    assert found == Complaint(4, 0.0, True, "")


def test_a_wrong_password_is_its_client_s_business() -> None:
    assert complaint(seen(), seen(refused={"28P01": 400, "08P01": 9})) is None


def test_an_operator_who_pauses_or_drains_is_not_told_of_it() -> None:
    assert complaint(seen(), seen(oldest_wait_s=60.0, paused=True)) is None
    assert complaint(seen(), seen(expired=5, draining=True)) is None
