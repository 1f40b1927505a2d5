"""How a node accepts and shows the proxies' reports about their clients."""

from tests.unit.api.app_setup import Api
from tests.unit.asgi import call


async def test_what_a_proxy_says_is_shown_until_it_is_old() -> None:
    api = Api()
    said = {"turned_away": 2, "waits_s": 31.0, "served": False, "why": "10.0.0.1:\nrefused"}
    for certificate, status in ((None, 403), ("web", 204)):
        heard = await call(api.app, "POST", "/clients", said, certificate=certificate)
        assert heard.status == status
    assert (await call(api.app, "GET", "/clients")).status == 403
    (shown,) = (await call(api.app, "GET", "/clients", certificate="ams")).json["proxies"]
    assert shown == {"proxy": "web", "ago_s": 0.0, **said, "why": "10.0.0.1:\\nrefused"}
    assert (await api.store.read("/")).entries == {}, "an application has no way into etcd"
    api.face.now += 31
    assert (await call(api.app, "GET", "/clients", certificate="ams")).json == {"proxies": []}


async def test_what_a_proxy_says_has_a_form() -> None:
    reply = await call(Api().app, "POST", "/clients", {"turned_away": -1}, certificate="web")
    assert reply.status == 400
