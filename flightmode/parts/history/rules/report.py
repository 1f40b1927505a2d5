"""Drafts the post-mortem of an incident in Markdown."""

import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, tzinfo
from typing import Final

from flightmode.backup.times import told
from flightmode.model.printable import printable
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.impact import seconds
from flightmode.parts.history.rules.phases import Phase
from flightmode.parts.history.rules.sentences import Tone
from flightmode.parts.history.rules.story import Story, clock_times

_MARKUP: Final = re.compile(r"[\\`*_\[\]<>|&~#$@]|:(?=//)|(?<=www)\.|^[-+=]")
_LIST_NUMBER: Final = re.compile(r"^(\d+)([.)] )")


def text(words: str) -> str:
    """Escape words so that Markdown shows them as they are: no link, HTML, table or heading."""
    return _LIST_NUMBER.sub(r"\1\\\2", _MARKUP.sub(r"\\\g<0>", printable(words).strip()))


def report(story: Story, cluster: str, zone: tzinfo) -> str:
    """Return the draft.  Its times are in `zone`."""
    parts = (
        _head(story, cluster, zone),
        _section("What customers saw", _bullets(story.impact.sentences)),
        _section("The trigger", _bullets(story.trigger)),
        _section("What happened by itself", _bullets(story.outcome)),
        _section("What was slow", _slow(story.phases)),
        _section("Timeline", _timeline(story, zone)),
        _section("What is not known", _bullets(story.gaps)),
        _section("What would have told earlier", _earlier(story)),
        _section("For you to fill in", _questions(story)),
    )
    return "\n\n".join("\n".join(each) for each in parts if each) + "\n"


def file_name(story: Story, zone: tzinfo) -> str:
    """Return a name for the draft, with the incident's start."""
    return f"incident-{datetime.fromtimestamp(story.incident.from_s, zone):%Y-%m-%d-%H%M%S}.md"


def _head(story: Story, cluster: str, zone: tzinfo) -> list[str]:
    incident = story.incident
    lasted = seconds(incident.to_s - incident.from_s)
    began = told(incident.from_s, zone)
    if datetime.fromtimestamp(incident.from_s, zone).utcoffset():
        began += f", or {datetime.fromtimestamp(incident.from_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
    return [
        f"# Post-mortem: {text(incident.title)}",
        "",
        "A draft from the records of the nodes. Check it, and fill in the last section.",
        "",
        f"- **Cluster:** {text(cluster)}",
        f"- **Began:** {began}",
        f"- **Lasted:** {lasted}" + (" so far: it is not over" if incident.ongoing else ""),
        f"- **Customers:** {story.impact.headline}",
        f"- **Planned:** {'yes' if incident.planned else 'no'}",
    ]


def _section(title: str, lines: Iterable[str]) -> list[str]:
    body = list(lines)
    return [f"## {title}", "", *body] if body else []


def _bullets(sentences: Iterable[str]) -> list[str]:
    return [f"- {text(each)}" for each in sentences]


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _slow(phases: tuple[Phase, ...]) -> Iterator[str]:
    if not phases:
        yield "There was no failover and no alert, so no phase was timed."
        return
    slow = [each for each in phases if each.is_slow]
    if slow:
        yield f"Slower than expected: {'; '.join(text(each.name) for each in slow)}."
    else:
        yield "No phase that was measured took longer than expected."
    yield from ("", _row("phase", "took", "expected"), "|---|---|---|")
    for each in phases:
        took = "no end recorded" if each.took_s is None else format_duration(each.took_s)
        expected = (
            "no limit" if each.expected_s is None else f"at most {format_duration(each.expected_s)}"
        )
        yield _row(text(each.name), f"**{took}, slow**" if each.is_slow else took, expected)


def _timeline(story: Story, zone: tzinfo) -> Iterator[str]:
    yield from (_row("time", "what happened", "recorded by"), "|---|---|---|")
    for day, at, line in clock_times(story.timeline, zone):
        if day:
            yield _row("", f"*{day}*", "")
        is_turn = line.kind == "customers" and line.tone is not Tone.PLAIN
        said = f"**{text(line.text)}**" if is_turn else text(line.text)
        yield _row(at, said, text(", ".join(line.sources)) or "nobody")


def _earlier(story: Story) -> Iterator[str]:
    if story.earlier:
        yield from (_row("cause", "check or drill", "what it does"), "|---|---|---|")
    for cause, check in story.earlier:
        yield _row(text(cause), f"`{check.command}`", check.shows)


def _questions(story: Story) -> Iterator[str]:
    yield "- **Root cause:** why was the trigger possible? Blame no person."
    yield "- **What went well, and what was luck:**"
    yield "- **What customers were told:**"
    yield from ("", "Actions:", "")
    if story.incident.ongoing:
        yield "- [ ] End the incident. `flightmode status` says what to type."
    for command in dict.fromkeys(check.command for _, check in story.earlier):
        yield f"- [ ] Run `{command}`, and repeat it regularly."
    yield "- [ ] Remove the root cause."
