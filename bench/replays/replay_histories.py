"""Generates concurrent transactions, crashes the primary, and lets plain PostgreSQL judge.

    ./dev bench replay_histories [--crashes 1000] [--calm 200] [--postgres 15|18|19] [--seed N]

What the clients were told, and what is stored, must be a history that one server without a failure
could have produced.  After a crash, 40001 is allowed.  A block that had only read may count as one that
began later, and one that had written must not go on.  In a calm round, every answer must be that of
a direct connection.  It fails on any fault, or if no transaction was replayed.
"""

import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Annotated

import typer

from bench.harness import clean_exit
from bench.pooling.proxy_peers import Flightmode
from bench.replays.history_grammar import SUBJECTS
from bench.replays.history_judge import SETTINGS, Judge, build_schema, start_judge
from bench.replays.history_round import Outcome, Round, Stage
from bench.replays.history_rules import find_replayed_write, format_history
from bench.replays.replay_pair import find_programs, running_pair
from bench.replays.replay_run import print_counts


@dataclass
class Tally:
    """Counts what the rounds have shown, and prints the first faults of each kind."""

    most_shown: int
    rounds: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    histories: int = 0
    interrupted: int = 0
    survived: int = 0
    pinned: int = 0

    def judge_round(self, judge: Judge, outcome: Outcome, command: str) -> None:
        self.rounds[outcome.kind] += 1
        found = []
        for number, history in enumerate(outcome.histories):
            self.histories += 1
            interrupted = history.list_interrupted() if history.has_crash else []
            self.interrupted += len(interrupted)
            self.survived += sum(map(history.is_committed, interrupted))
            self.pinned += sum(each.answer.was_pinned for each in history.events)
            if fault := find_replayed_write(history) or judge.find_fault(history, number):
                found.append((fault, format_history(history)))
        for fault, lines in found:
            kind = f"{'crash' if outcome.histories[0].has_crash else 'calm'}: {fault.kind}"
            self.faults[kind] += 1
            if self.faults[kind] <= self.most_shown:
                head = f"\n{kind} ({outcome.kind})"
                print(head, *lines, fault.detail, f"repeat: {command}", sep="\n  ", flush=True)


@contextmanager
def start_stage(postgres: int, replay: str, *, is_logical: bool) -> Iterator[Stage]:
    settings = SETTINGS + "wal_level = logical\n" * is_logical
    with running_pair(postgres, replay, ["app"], build_schema(), settings) as pair:
        second = Flightmode(pair.proxy.front, replay=replay)
        try:
            second.start()
            yield Stage(pair, second)
        finally:
            second.stop()


def main(
    *,
    crashes: Annotated[int, typer.Option(min=0)] = 1000,
    calm: Annotated[int | None, typer.Option(min=0, help="Rounds without a crash. A fifth by default.")] = None,
    postgres: Annotated[int, typer.Option(min=15, max=19)] = 15,
    seed: Annotated[int | None, typer.Option(help="Random by default.")] = None,
    first: Annotated[int, typer.Option(min=0, help="The number of the first round.")] = 0,
    subject: Annotated[str | None, typer.Option(help=f"Only one of {list(SUBJECTS)}.")] = None,
    show: Annotated[int, typer.Option(help="How many faults of each kind to print.")] = 2,
    replays: Annotated[bool, typer.Option(help="Without replays, any fault is likely the checker's own.")] = True,
) -> None:
    """Whether clients are told a history that one server could have produced."""
    if subject not in (None, *SUBJECTS):
        raise typer.BadParameter(f"choose one of {list(SUBJECTS)}", param_hint="--subject")
    seed = random.randrange(10**6) if seed is None else seed
    calm = crashes // 5 if calm is None else calm
    print(f"PostgreSQL {postgres}, seed {seed}", flush=True)
    began_s, tally = time.monotonic(), Tally(show)
    command = f"./dev bench replay_histories --postgres {postgres} --seed {seed}"
    command += f" --subject '{subject}'" * bool(subject) + " --no-replays" * (not replays)
    reasons: Counter[str] = Counter()
    kinds = (
        (calm, Round.play_calmly, "--crashes 0 --calm 1"),
        (crashes, Round.play_with_crash, "--crashes 1"),
    )
    with start_judge(find_programs(postgres)) as judge:
        for count, play, options in (kind for kind in kinds if kind[0]):
            with start_stage(postgres, "strict" if replays else "outcome", is_logical=seed % 2 == 0) as stage:
                for number in range(first, first + count):
                    again = f"{command} {options} --first {number}"
                    with ExitStack() as stack:
                        dice = random.Random(f"{seed} {options} {number}")
                        try:
                            outcome = play(Round(stage, dice, stack, subject))
                        except TimeoutError as error:
                            raise SystemExit(f"a hang: {error}\nrepeat: {again}") from error
                    tally.judge_round(judge, outcome, again)
                reasons += stage.count_replays()
    print(f"\n{crashes} crashes and {calm} calm rounds in {time.monotonic() - began_s:.0f} s")
    print_counts(tally.rounds)
    print("SHOW REPLAY:")
    print_counts(reasons)
    print(f"judged: {tally.histories} histories, in {judge.orders} orders")
    print(f"interrupted: {tally.interrupted} transactions, of which {tally.survived} committed")
    print(f"a client had to reconnect, and its transaction was judged too: {tally.pinned}")
    print(f"faults: {tally.faults.total()}")
    print_counts(tally.faults)
    if tally.faults:
        raise SystemExit(1)
    if replays and crashes > 1 and not (tally.survived and reasons["app replayed"]):
        raise SystemExit("the checker saw nothing: no transaction was replayed")


if __name__ == "__main__":
    clean_exit.run(main)
