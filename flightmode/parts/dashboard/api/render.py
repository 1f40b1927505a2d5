"""Fills the templates, in a thread of its own, so that the API goes on answering proxies."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup

from flightmode.health.remedy_machine import find_remedy_machine
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.dashboard.api.format_units import format_short_time, format_size
from flightmode.parts.dashboard.api.headline import add_full_stop
from flightmode.parts.dashboard.api.release_panel import describe_order

_THREAD: Final = ThreadPoolExecutor(1, "dashboard")


def _escape_control_chars(value: object) -> object:
    """Show control characters, because a direction mark in a name reverses the words around it."""
    return escape_unprintable(value, keep="\n\t") if type(value) is str else value


def _render_time_tag(wall_s: float, form: str = "full") -> Markup:
    """Return a time in UTC.  The script rewrites it in the reader's time zone."""
    at = datetime.fromtimestamp(wall_s, UTC)
    element = Markup('<time datetime="{}" data-form="{}">{}</time>')
    return element.format(at.isoformat(timespec="milliseconds"), form, f"{at:%d %b %H:%M:%S} UTC")


def _truncate(text: str, letters: int) -> str:
    return text if len(text) <= letters else f"{text[: letters - 1]}…"


_TEMPLATES: Final = Environment(
    loader=FileSystemLoader(Path(__file__).with_name("templates")),
    autoescape=True,
    undefined=StrictUndefined,
    finalize=_escape_control_chars,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
_TEMPLATES.filters.update(
    counted=format_count,
    cut=_truncate,
    duration=humanize_duration,
    moment=_render_time_tag,
    order_name=describe_order,
    remedy_machine=find_remedy_machine,
    sentence=add_full_stop,
    short_time=format_short_time,
    size=format_size,
)


def render_template(name: str, **values: object) -> Markup:
    """Fill one template.  Every value is escaped, unless it came from here."""
    return Markup(_TEMPLATES.get_template(f"{name}.html").render(values))


async def run_in_render_thread[T](work: Callable[[], T]) -> T:
    """Run work that takes the processor for a while."""
    return await asyncio.get_running_loop().run_in_executor(_THREAD, work)
