"""Checks that the story on real hosts runs exactly the commands of the tutorial."""

import ast
from pathlib import Path

import pytest

from bench.web import web_site
from flightmode.config import parse_config
from flightmode.config.text.reference_docs import render_sample_config
from tests.hosts import shop_lab, web_lab
from tests.hosts.tutorial import PAGE, commands, settings

STORIES = Path(__file__).parents[1] / "hosts"
TYPED = ("types",)


def made_by_init() -> str:
    hosts = {"ams": "10.0.0.1", "fra": "10.0.0.2", "par": "10.0.0.3"}
    nodes = {name: {"kind": "database", "host": host} for name, host in hosts.items()}
    return render_sample_config({"cluster": {"name": "main"}, "nodes": nodes})


def typed_by_the_story() -> list[str]:
    """Return the command lines that the story passes to the methods of `page`."""
    calls = [
        node
        for node in ast.walk(ast.parse((STORIES / "test_three_servers.py").read_text()))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and isinstance(node.func.value, ast.Name)
        and node.func.value.id == "page"
    ]
    # The story also passes these methods as arguments: `asyncio.to_thread(page.types, LINE)`.
    handed = [
        node
        for node in ast.walk(ast.parse((STORIES / "test_three_servers.py").read_text()))
        if isinstance(node, ast.Call)
        and node.args
        and isinstance(node.args[0], ast.Attribute)
        and isinstance(node.args[0].value, ast.Name)
        and node.args[0].value.id == "page"
        and node.args[0].attr in TYPED
    ]
    lines = [node.args[0] for node in calls if isinstance(node.func, ast.Attribute) and node.func.attr in TYPED]
    lines += [node.args[1] for node in handed]
    return [str(ast.literal_eval(line)) for line in lines]


def test_the_story_types_every_command_of_the_page_and_no_other_as_its() -> None:
    found = commands(PAGE.read_text())
    assert len(found) >= 15
    assert sorted(set(typed_by_the_story())) == sorted(found)


@pytest.mark.parametrize("page", [PAGE, PAGE.parents[1] / "how-to" / "adopt.md"])
def test_what_goes_to_the_end_of_flightmode_toml_can_be_pasted_there(page: Path) -> None:
    """The settings are appended to the file that `flightmode init` writes."""
    (text,) = (each for each in settings(page.read_text()) if not each.startswith("[backup]"))
    assert parse_config(f"{made_by_init()}\n{text}").provision.apps["web"].host == "10.0.0.9"


def test_the_backup_settings_can_be_pasted_to_the_end() -> None:
    _, text = settings(PAGE.read_text())
    pasted = f"{made_by_init()}\n{text}"
    assert parse_config(pasted).backup.bucket == "my-backups"


def test_commands_are_found_in_blocks_and_in_sentences() -> None:
    text = "```\nflightmode a\nflightmode b\n```\n`flightmode c` and `./dev test --stories`"
    assert commands(text) == ["flightmode a", "flightmode b", "flightmode c"]
    assert commands("```\nuv tool install --python 3.14 .\npip install x\n```\n") == []
    assert commands("`flightmode b`\n```\nflightmode a\n```\n") == ["flightmode b", "flightmode a"]


@pytest.mark.parametrize("block", ["ssh root@10.0.0.1", "flightmode a\nssh root@10.0.0.1", "$ x"])
def test_a_block_of_no_known_kind_is_not_passed_over(block: str) -> None:
    with pytest.raises(ValueError, match="typed"):
        commands(f"```\n{block}\n```\n")


def test_the_story_of_web_traffic_names_every_command_of_its_page() -> None:
    source, found = (STORIES / "test_web_traffic.py").read_text(), web_lab.commands()
    assert len(found) >= 12
    assert [line for line in found if f'"{line}"' not in source] == []


@pytest.mark.parametrize("page", [web_site.PAGE, shop_lab.PAGE], ids=lambda page: page.stem)
def test_the_settings_of_a_site_can_be_pasted_to_the_end_of_flightmode_toml(page: Path) -> None:
    (text,) = web_site.blocks("toml", page)
    with_public_hosts = made_by_init().replace("10.0.0.", "203.0.113.")
    assert parse_config(f"{with_public_hosts}\n{text}").entry.domains == (web_site.DOMAIN,)


def test_the_shop_s_tutorial_counts_its_commands() -> None:
    count = web_lab.commands(shop_lab.PAGE).index("flightmode entry --wait") + 1
    assert f"**{count} commands and one edit**" in shop_lab.PAGE.read_text()


def test_the_settings_of_the_django_page_are_those_of_the_shop() -> None:
    (shown,) = web_site.blocks("python", web_site.PAGE.with_name("django.md"))
    assert shown in (shop_lab.EXAMPLE / "shop" / "settings.py").read_text()


def test_the_retry_loop_of_the_manual_is_the_one_that_is_tested_in_a_failover() -> None:
    shown, _ = web_site.blocks("python", web_site.PAGE.with_name("applications.md"))
    assert shown in (Path(__file__).parents[1] / "integration/proxy/order_programs/psycopg_orders.py").read_text()
