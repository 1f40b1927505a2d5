"""`flightmode explain`: the runbook in the terminal, also offline."""

from typing import Annotated

import typer
from rich.markdown import Markdown

from flightmode.cli.options import AsJson
from flightmode.cli.show import as_json, out
from flightmode.operations.explain import INDEX, page, spelled_out


def explain(
    topic: Annotated[
        str, typer.Argument(help="A code like FM602, or a page like clients-cant-write.")
    ] = INDEX,
    json: AsJson = False,
) -> None:
    """Show what a problem code means, what your customers notice, and what to type.

    Without a code, list all pages.
    """
    name = topic.strip().removesuffix(".md").rstrip(":")
    text = page(name)
    if json:
        as_json({"topic": name, "text": text})
    elif out.is_terminal:
        out.print(Markdown(spelled_out(text)))
    else:
        print(text, end="")
