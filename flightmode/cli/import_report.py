"""Puts the result of `flightmode import` into words."""

from collections.abc import Iterator, Mapping
from typing import Any

from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.model.text.plural import format_count
from flightmode.operations.local.formatting import format_size, format_time


def choose_exit_status(result: Mapping[str, Any]) -> int:
    """Return 0 only if the application gets the source's answers."""
    if not _is_successful(result):
        return 1
    differs = _list_differing_objects(result, "views") or _list_differing_objects(result, "others")
    return DONE_IN_PART if differs else 0


def _list_differing_objects(result: Mapping[str, Any], what: str) -> list[str]:
    ended = {} if result.get("imports") else result.get("last") or result
    return list(ended.get(f"differing_{what}", ()))


def _is_successful(result: Mapping[str, Any]) -> bool:
    if "imports" not in result:
        return not result.get("obstacles")
    if not result["imports"] and (last := result["last"]):
        return bool(last["outcome"] == "succeeded")
    return not any(each["problems"] for each in result["imports"])


def format_import_result(result: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines for a person."""
    match result.get("state"):
        case None:
            yield from _format_status(result)
        case "planned":
            yield from _format_plan(result)
        case "imported":
            yield f"Imported {result['source']} into {result['database']}. {_format_equal_contents(result)}"
            moment = format_time(result["snapshot_wall_s"])
            yield f"Whatever was written to the source after {moment} is not in the copy."
        case "following":
            yield f"Copied {result['source']}. {_format_equal_contents(result)} The copy now follows the source."
            yield (
                f"{result['database']} stays empty until you stop your application and run "
                "`flightmode import --finish`. To give up, run `flightmode import --abort`."
            )
        case "finished":
            yield f"{_format_equal_contents(result)} The sequences are copied, and the source's slot is dropped."
            yield "Switch now: start your application with the address from `flightmode url`."
        case "aborted":
            yield f"Aborted the import of {result['source']}, and dropped the copy."
        case "cleaned":
            yield f"{result['database']} was complete, so it stays. The rest is cleaned up."
        case _:
            yield "No import is open."
    if views := _list_differing_objects(result, "views"):
        yield (
            "But these materialized views were refreshed, and were not seen to equal the "
            f"source's, which may be out of date: {', '.join(views)}."
        )
    if others := _list_differing_objects(result, "others"):
        yield f"But these have other values than on the source: {', '.join(others)}."


def _format_equal_contents(result: Mapping[str, Any]) -> str:
    rows, tables = format_count(result["rows"], "row"), format_count(result["tables"], "table")
    return f"The contents are equal: {rows} in {tables}."


def _format_plan(plan: Mapping[str, Any]) -> Iterator[str]:
    tables = format_count(plan["tables"], "table")
    yield f"From: {plan['source']} ({plan['provider']} {plan['source_major']})"
    yield f"Into: {plan['database']}, owned by {plan['owner']}"
    yield f"Size: {format_size(plan['size_bytes'])} in {tables}"
    if plan["extensions"]:
        yield f"Extensions: {', '.join(plan['extensions'])}"
    yield from (f"note: {each}" for each in plan["notes"])
    yield from (f"obstacle: {each}" for each in plan["obstacles"])
    yield "The import can't begin." if plan["obstacles"] else "The import can begin."


def _format_status(result: Mapping[str, Any]) -> Iterator[str]:
    for each in result["imports"]:
        yield f"{each['database']}: {each['state']}, from {each['source']} into {each['copy']}"
        if each["lag_bytes"] is not None:
            behind, kept = format_size(each["lag_bytes"]), format_size(each["retained_bytes"])
            yield f"  WAL not applied yet: {behind}. WAL that the source keeps for it: {kept}."
        yield from (f"  problem: {problem}" for problem in each["problems"])
    if not result["imports"]:
        yield "No import is open."
    if last := result["last"]:
        yield f"The last command on this primary, at {format_time(last['wall_s'])}, {last['outcome']}"
