"""Prints the progress of an operation, as text or as JSON."""

from rich.console import Console
from rich.text import Text

from flightmode.cli.output import err, out, print_json, render_status
from flightmode.cli.terminal import HangingText
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks.not_green_reasons import are_customers_affected
from flightmode.operations.clients.api import decode_status
from flightmode.operations.local.progress_events import Caution, DecisionMade, News, Provisioned, Report


def make_progress_printer(*, json: bool, words: Console = out) -> Report:
    """Return a callback that prints an operation's progress.  Plain messages go to `words`.

    With `json`, a program reads standard output, so only results are printed there.
    """

    def report(news: News) -> None:
        match news:
            case Caution(text):
                err.print(text)
            case Provisioned():
                _show_provisioned(news, json=json)
            case _ if json:
                return
            case str():
                words.print(news)
            case ProvisionProgress():
                _show_step(news)
            case DecisionMade():
                line = Text(f"{news.passed_s:6.2f} s  {news.node}: ", style="dim")
                err.print(line.append(news.why, style="not dim"))

    return report


def _show_step(step: ProvisionProgress) -> None:
    """Print one line for a step, then any output of the step that is meant for the user."""
    where = f"{step.host:>10} {step.number:3}/{step.of:<3}"
    took = f"{step.took_s:6.1f} s" if step.ended else "       …"
    label = f"{where} {took}  "
    out.print(HangingText(Text(label + step.title), len(label)))
    for line in step.said.splitlines():
        out.print(f"{step.host:>10}   {line}")


def _show_provisioned(done: Provisioned, *, json: bool) -> None:
    took = done.timing
    if json:
        spent = {"took_s": round(took.total_s, 1), "spent": took.as_json()}
        print_json({"steps": done.steps, **spent, "status": done.status})
        return
    out.print(render_status(done.status))
    but = f", except for {' and '.join(done.without)}" if done.without else ""
    is_affected = are_customers_affected(decode_status(Status, done.status))
    well = "the machines are set up" if is_affected else "the cluster is healthy"
    out.print(f"{well}{but}; this took {took.total_s:.0f} s: {took}")
