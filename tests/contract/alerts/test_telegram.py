"""Telegram bots that others use too, and addresses with several targets."""

from dataclasses import replace

import pytest
from aiohttp import web

from flightmode.alerts.channels.build_channels import build_channel
from flightmode.alerts.channels.port import MultiTargetChannel, Notification
from flightmode.alerts.channels.telegram import Telegram
from flightmode.errors import NotDelivered
from tests.contract.notify_servers import NtfyServer, TelegramServer

ALARM = Notification("Nothing can be saved", "since 14:03", loud=True, question="A1-5-alarm")
ASKED = [(ALARM.question, "")]


def press_last(bot: TelegramServer) -> None:
    bot.press(bot.messages[-1]["reply_markup"]["inline_keyboard"][0][0]["callback_data"])


async def test_two_clusters_on_one_bot_get_their_own_presses_and_change_nothing() -> None:
    bot = TelegramServer(allowed_updates=["message", "callback_query"])
    async with bot.serve() as url:
        shop, blog = (Telegram("t", "77", url, sender=name) for name in ("shop", "blog"))
        await shop.send(ALARM)
        await blog.send(ALARM)
        bot.chatter(3)
        press_last(bot)
        for _ in range(2):
            assert list(await shop.fetch_acks(ASKED)) == []
        assert list(await blog.fetch_acks(ASKED)) == [ALARM.question]
        bot.press(ALARM.question)
        assert list(await shop.fetch_acks(ASKED)) == [], "a button without a tag belongs to neither"
        await shop.close()
        await blog.close()
    assert len(bot.updates) == 5
    assert bot.allowed_updates == ["message", "callback_query"]


async def test_a_bot_whose_presses_go_elsewhere_is_named_and_the_link_arrives_whole() -> None:
    bot = TelegramServer()
    async with bot.serve() as url:
        telegram = Telegram("t", "77", url)
        assert await telegram.find_button_problem() == ""
        bot.allowed_updates = ["message"]
        assert "ignore presses" in await telegram.find_button_problem()
        bot.webhook = "https://shop.example/hook"
        assert "has a webhook" in await telegram.find_button_problem()
        with pytest.raises(NotDelivered, match="has a webhook") as conflict:
            await telegram.fetch_acks(ASKED)
        assert conflict.value.refused
        await telegram.send(replace(ALARM, body="🔥" * 3000, link="https://10.0.0.3:8008/x.y"))
        await telegram.close()
    text = bot.messages[0]["text"]
    assert text.endswith(" https://10.0.0.3:8008/x.y")
    assert 4000 < len(text.encode("utf-16-le")) // 2 <= 4096


async def test_each_target_gets_the_alarm_and_any_of_them_can_answer() -> None:
    bot = TelegramServer(refusals=[web.Response(status=400)])
    async with bot.serve() as url:
        chats = MultiTargetChannel([Telegram("t", chat, url) for chat in ("1", "88:5", "@shop")])
        asked = [(ALARM.question, await chats.send(ALARM))]
        sent = [(each["chat_id"], each.get("message_thread_id")) for each in bot.messages]
        assert sent == [("88", "5"), ("@shop", None)]
        assert list(await chats.fetch_acks(asked)) == []
        press_last(bot)
        assert list(await chats.fetch_acks(asked)) == [ALARM.question]
        await chats.close()


@pytest.mark.slow
async def test_each_topic_of_ntfy_gets_the_alarm_and_all_answer_on_the_first() -> None:
    server = NtfyServer()
    async with server.serve() as url:
        both = build_channel(url.replace("http://", "ntfy://jo:secret@") + "/shop/night")
        await both.send(ALARM)
        await both.close()
    assert [each["topic"] for each in server.messages] == ["shop", "night"]
    assert {each["actions"][0]["url"] for each in server.messages} == {f"{url}/shop-answers"}
    assert "secret" not in f"{both.label} {server.messages}"
