"""The contract of the notification channels, tested against fake servers of their providers."""

import asyncio
from dataclasses import replace

import pytest
from aiohttp import web

from flightmode.alerts.channels.apprise_channel import AppriseChannel
from flightmode.alerts.channels.build_channels import build_channel
from flightmode.alerts.channels.http_client import ProviderHttpClient
from flightmode.alerts.channels.ntfy import Ntfy
from flightmode.alerts.channels.port import Notification
from flightmode.alerts.channels.pushover import Pushover
from flightmode.alerts.channels.telegram import Telegram
from flightmode.errors import AddressWrong, NotDelivered
from tests.contract.notify_servers import NtfyServer, PushoverServer, TelegramServer
from tests.contract.notify_setup import ALARM, KINDS, SECRET, Side, side
from tests.wait import WAIT_S, also_timed

__all__ = ["side"]


async def test_an_alarm_arrives_with_its_words_and_is_answered_from_the_phone(side: Side) -> None:
    receipt = await side.channel.send(ALARM)
    (message,) = side.provider.messages
    assert "Nothing can be saved" in str(message)
    assert "since 14:03" in str(message)
    asked = [("A1-5-alarm", receipt)]
    assert list(await side.channel.fetch_acks(asked)) == []
    side.provider.press("A1-5-alarm")
    assert list(await side.channel.fetch_acks(asked)) == ["A1-5-alarm"]


async def test_each_of_several_alarms_can_be_answered(side: Side) -> None:
    asked = []
    for question in ("A1-5-alarm", "A2-6-alarm", "A3-7-alarm"):
        asked.append((question, await side.channel.send(replace(ALARM, question=question))))
        side.provider.press(question)
    found = set[str]()
    async with asyncio.timeout(WAIT_S):
        while len(found) < len(asked):
            found |= set(await side.channel.fetch_acks(asked))


async def test_an_answer_is_returned_until_it_can_have_been_written_down(side: Side) -> None:
    """A second steward that knows nothing about the first one also finds the answer."""
    receipt = await side.channel.send(ALARM)
    side.provider.press("A1-5-alarm")
    asked = [("A1-5-alarm", receipt)]
    assert await side.channel.fetch_acks(asked)
    await side.channel.close()
    assert await side.channel.fetch_acks(asked)


async def test_nothing_is_asked_for_nothing(side: Side) -> None:
    assert list(await side.channel.fetch_acks([])) == []
    assert side.provider.requests == []


async def test_a_refusal_says_how_long_to_wait_and_no_secret(side: Side) -> None:
    body = {"ok": False, "parameters": {"retry_after": 17}}
    side.provider.refusals = [web.json_response(body, status=429, headers={"Retry-After": "17"})]
    with pytest.raises(NotDelivered, match="429") as refused:
        await side.channel.send(ALARM)
    assert refused.value.wait_s == 17
    assert SECRET not in str(refused.value)
    await side.channel.send(ALARM)
    assert len(side.provider.messages) == 1


@pytest.mark.parametrize(("status", "final"), [(401, True), (404, True), (429, False), (503, False)])
async def test_a_refusal_that_would_come_again_is_told_apart(side: Side, status: int, final: bool) -> None:
    side.provider.refusals = [web.Response(status=status)]
    with pytest.raises(NotDelivered) as refused:
        await side.channel.send(ALARM)
    assert refused.value.refused is final


@pytest.mark.parametrize("text", ["", "<html>bad gateway</html>", "[1, 2]"])
async def test_an_answer_that_makes_no_sense_is_no_delivery(side: Side, text: str) -> None:
    side.provider.refusals = [web.Response(text=text)]
    with pytest.raises(NotDelivered):
        await side.channel.send(ALARM)


async def test_a_lost_answer_is_no_delivery_either(side: Side) -> None:
    """The message may have arrived.  It is sent again, because twice is better than never."""
    side.provider.lost_answers = 1
    with pytest.raises(NotDelivered, match="can't be reached") as lost:
        await side.channel.send(ALARM)
    assert SECRET not in str(lost.value)
    assert len(side.provider.messages) == 1


async def test_a_quiet_message_has_no_button_and_wakes_nobody(side: Side) -> None:
    assert await side.channel.send(Notification("The daily digest", "all is well")) == ""
    (message,) = side.provider.messages
    assert "actions" not in message
    assert "reply_markup" not in message
    loudness = (message.get("priority"), message.get("disable_notification"))
    assert loudness in [(3, None), (None, True), ("0", None)]


async def test_telegram_reads_all_pages_and_only_its_own_chat() -> None:
    provider = TelegramServer()
    async with provider.serve() as url:
        telegram = Telegram(SECRET, "77", url)
        provider.chatter(250)
        for stranger in range(5):
            provider.press("A1-5-alarm", chat=1000 + stranger)
        provider.press("A1-5-alarm")
        assert list(await telegram.fetch_acks([("A1-5-alarm", "")])) == ["A1-5-alarm"]
        assert len(provider.thanked) == 1
        provider.updates.pop()
        assert list(await telegram.fetch_acks([("A1-5-alarm", "")])) == []
        assert sum("callback_query" in each for each in provider.updates) == 5
        await telegram.close()


@pytest.mark.slow
async def test_apprise_delivers_to_any_other_address() -> None:
    provider = NtfyServer()
    got: list[dict[str, str]] = []

    async def take(request: web.Request) -> web.Response:
        got.append(await request.json())
        return web.Response()

    provider.routes = lambda router: router.add_post("/hook", take) and None  # type: ignore[method-assign]
    async with provider.serve() as url:
        await AppriseChannel(url.replace("http://", "json://") + "/hook").send(ALARM)
        assert (got[0]["title"], got[0]["message"]) == (ALARM.title, ALARM.body)
        provider.refusals = [web.Response(status=500)]
        with pytest.raises(NotDelivered, match="could not send to json"):
            await AppriseChannel(url.replace("http://", "json://") + "/hook").send(ALARM)


@pytest.mark.parametrize(
    ("address", "kind", "label"),
    [
        ("ntfy://shop-7d1", Ntfy, "ntfy at https://ntfy.sh"),
        ("ntfys://tk_1@push.example.org/shop", Ntfy, "ntfy at https://push.example.org"),
        (" tgram://123:abc/77/ ", Telegram, "Telegram"),
        ("pover://user@token", Pushover, "Pushover"),
        ("mailto://me:secret@example.org", AppriseChannel, "mailto"),
    ],
)
def test_an_address_is_taken_as_apprise_writes_it(address: str, kind: type, label: str) -> None:
    found = build_channel(address)
    assert (type(found), found.label) == (kind, label)


@pytest.mark.parametrize(
    ("address", "lacks"),
    [
        ("pover://user", "a token"),
        ("tgram://123:abc", "a chat"),
        ("ntfy://", "a topic"),
        ("me@example.org", "needs a scheme"),
    ],
)
def test_an_address_that_lacks_something_says_what(address: str, lacks: str) -> None:
    with pytest.raises(AddressWrong, match=lacks) as wrong:
        build_channel(address)
    assert "123:abc" not in str(wrong.value)


async def test_a_question_that_is_refused_is_asked_again_later(side: Side) -> None:
    """An acknowledgement that was made meanwhile is found then."""
    asked = [("A1-5-alarm", await side.channel.send(ALARM))]
    side.provider.press("A1-5-alarm")
    busy = web.json_response({"ok": False}, status=429, headers={"Retry-After": "9"})
    for bad in (busy, web.Response(status=502), web.Response(text="<html>")):
        side.provider.refusals = [bad]
        if isinstance(side.channel, Ntfy) and bad.status == 200:
            # ntfy's client skips lines that are not messages, so it finds no answer.
            assert list(await side.channel.fetch_acks(asked)) == []
            continue
        with pytest.raises(NotDelivered) as refused:
            await side.channel.fetch_acks(asked)
        assert SECRET not in str(refused.value)
        assert refused.value.wait_s == (9 if bad is busy else 0)
    assert list(await side.channel.fetch_acks(asked)) == ["A1-5-alarm"]


async def test_an_answer_to_something_else_is_none(side: Side) -> None:
    receipt = await side.channel.send(ALARM)
    if isinstance(side.provider, PushoverServer):
        receipt = "another"
        side.provider.receipts["another"] = False
    side.provider.press("A9-1-alarm")
    if isinstance(side.provider, PushoverServer):
        side.provider.receipts["another"] = False
    assert list(await side.channel.fetch_acks([("A1-5-alarm", receipt)])) == []


@also_timed(30)
@pytest.mark.slow
async def test_a_provider_that_does_not_answer_holds_nobody_up_for_long(limit_s: float) -> None:
    """Each channel gives up after ten seconds.  The three run in parallel."""

    async def waits(kind: str) -> None:
        make_provider, make_channel = KINDS[kind]
        provider = make_provider()
        provider.slow = asyncio.Event()
        async with provider.serve() as url:
            made = make_channel(url)
            with pytest.raises(NotDelivered, match="can't be reached"):
                await made.send(ALARM)
            provider.slow.set()
            await made.close()

    began_s = asyncio.get_running_loop().time()
    await asyncio.gather(*map(waits, KINDS))
    assert asyncio.get_running_loop().time() - began_s < limit_s


async def test_two_people_with_one_bot_both_get_their_answers() -> None:
    """Telegram forgets a press once any client has confirmed it."""
    provider = TelegramServer()
    async with provider.serve() as url:
        jo, anna = (Telegram(SECRET, chat, url) for chat in ("77", "88"))
        provider.press("A1-5-alarm", chat=88)
        for _ in range(2):
            assert list(await jo.fetch_acks([("A1-5-alarm", "")])) == []
        assert list(await anna.fetch_acks([("A1-5-alarm", "")])) == ["A1-5-alarm"]
        await jo.close()
        await anna.close()


async def test_pushover_stops_one_alarm_from_ringing_and_not_the_other() -> None:
    provider = PushoverServer()
    async with provider.serve() as url:
        pushover = Pushover("user", SECRET, url)
        first, second = await pushover.send(ALARM), await pushover.send(ALARM)
        await pushover.stop_ringing(first)
        await pushover.close()
    assert provider.ringing == {second}


async def test_pushover_forgets_old_receipts_and_the_new_ones_still_count() -> None:
    provider = PushoverServer()
    async with provider.serve() as url:
        pushover = Pushover("user", SECRET, url)
        receipt = await pushover.send(ALARM)
        provider.press("A1-5-alarm")
        asked = [("A0-1-alarm", "forgotten"), ("A1-5-alarm", receipt)]
        assert list(await pushover.fetch_acks(asked)) == ["A1-5-alarm"]
        with pytest.raises(NotDelivered, match="404"):
            await pushover.fetch_acks(asked[:1])
        await pushover.close()


@pytest.mark.slow
async def test_a_channel_without_a_button_gets_the_link() -> None:
    got: list[dict[str, str]] = []
    provider = NtfyServer()

    async def take(request: web.Request) -> web.Response:
        got.append(await request.json())
        return web.Response()

    provider.routes = lambda router: router.add_post("/hook", take) and None  # type: ignore[method-assign]
    async with provider.serve() as url:
        note = replace(ALARM, link="https://10.0.0.3:8008/acknowledge/x.y")
        await AppriseChannel(url.replace("http://", "json://") + "/hook").send(note)
    assert got[0]["message"].endswith("Confirm that you're on it: https://10.0.0.3:8008/acknowledge/x.y")


async def test_pushover_that_can_t_be_reached_is_asked_for_one_receipt_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each request may take ten seconds, and a new alarm waits for them."""
    asked = []

    async def silent(_: ProviderHttpClient, *request: str, **__: object) -> bytes:
        asked.append(request)
        raise NotDelivered("Pushover can't be reached")

    monkeypatch.setattr(ProviderHttpClient, "request", silent)
    with pytest.raises(NotDelivered):
        await Pushover("user", SECRET).fetch_acks([("A1", "one"), ("A2", "two")])
    assert len(asked) == 1


async def test_a_token_that_no_request_can_carry_fails_only_its_own_address() -> None:
    async with NtfyServer().serve() as url:
        ntfy = Ntfy(url, "shop", f"{SECRET}\n")
        with pytest.raises(NotDelivered) as failure:
            await ntfy.send(ALARM)
        await ntfy.close()
    assert SECRET not in failure.value.message


async def test_a_long_alarm_fits_twice_into_the_push_of_the_public_ntfy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sent = []

    async def take(_: ProviderHttpClient, *__: str, data: bytes, **___: object) -> bytes:
        sent.append(data)
        return b"{}"

    monkeypatch.setattr(ProviderHttpClient, "request", take)
    note = replace(ALARM, title="t" * 200, body="A cause.\n" * 250 + "Run: this")
    await Ntfy("https://ntfy.sh", "t" * 56).send(note)
    assert 1000 < len(sent[0]) < 1500
    assert b"Run: this" in sent[0]


async def test_a_probe_sends_no_message_and_notices_a_refusal(side: Side) -> None:
    await side.channel.probe()
    side.provider.refusals.append(web.Response(status=401))
    with pytest.raises(NotDelivered, match="401"):
        await side.channel.probe()
    assert (side.provider.messages, len(side.provider.requests)) == ([], 2)


@pytest.mark.slow
async def test_a_probe_of_a_webhook_only_connects() -> None:
    heard = asyncio.Queue[bytes]()

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heard.put_nowait(await reader.read())
        writer.close()

    async with await asyncio.start_server(listen, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        other = AppriseChannel(f"json://127.0.0.1:{port}/hook")
        await other.probe()
        assert await asyncio.wait_for(heard.get(), WAIT_S) == b""
    with pytest.raises(NotDelivered, match=f"no connection to port {port}"):
        await other.probe()
