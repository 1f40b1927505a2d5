"""Plants each bug in a copy of the shipped code, and checks that the simulator finds it.

Otherwise a simulator that finds nothing might be checking nothing.  The copies lack the assertions
of `decide/invariants.py`, so only the run's history can reveal a bug.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from simulator.planted import MUTANTS, Mutant
from simulator.planted_fast_path import BY_PLAN, FAST
from simulator.planted_guards import BY_PLAN_OF_GUARDS, GUARDS
from simulator.planted_handover import BY_PLAN as GIVEN_BY_PLAN
from simulator.planted_handover import GIVEN
from simulator.planted_healthy_cluster import BY_PLAN_OF_CALM, CALM
from simulator.planted_lost_answers import BY_PLAN_OF_UNHEARD, UNHEARD
from simulator.planted_majority import BY_PLAN_OF_MAJORITY, MAJORITY
from simulator.planted_operators import BY_PEOPLE, PEOPLE
from simulator.planted_rejoin import RETURN
from simulator.planted_start import BY_PLAN_OF_START, START
from simulator.planted_timelines import BY_PLAN_OF_NUMBERS, NUMBERS
from simulator.planted_witness import BY_PLAN_OF_WITNESS, WITNESS

ROOT = Path(__file__).parents[1]
SEEDS = 400
"""A regression plan must find each planted bug, or else one of this number of seeds."""
BY_SEED: Mapping[str, int] = {}
"""A seed that is known to find it, without the fast path.  A plan that is kept lasts longer."""

_CUT_OFF = "a-leader-that-is-cut-off-until-its-time-is-over"
BY_KEPT: Mapping[str, str] = {
    "a claim before the silence has lasted the ttl": _CUT_OFF,
    "the fence acts late": _CUT_OFF,
    "the fence has no deadline when a standby becomes promotable": _CUT_OFF,
    "the fence is lifted whatever the mode": _CUT_OFF,
    "the deadline stays in mode solo": "a-degrade-that-the-fence-does-not-hear-of",
    "an unknown outcome is taken as done": "a-doubt-beside-a-member-that-lags",
    "a new leader begins with the old one in its sync set": "the-fence-of-a-primary-stays-away",
    "a primary goes on beside another leader": "a-person-forces-a-failover-at-once",
    "commits wait for nobody although a standby is recorded": ("a-leader-is-lost-behind-a-standby-that-lags"),
    "clients see what crash recovery brought back": "a-recovery-that-is-shown-and-then-lost",
    "clients come in before commits are proven to wait": ("clients-come-in-before-commits-wait-again"),
    "a copy is made of a node that is counted on": "a-copy-is-asked-for-of-who-is-counted-on",
    "a node that is counted on is rewound": "names-that-are-set-during-a-promotion",
    "an unknown outcome is taken as lost": "a-claim-in-doubt-and-etcd-gone",
    "a renewal that is read back counts from the reading": ("a-promotion-that-is-wedged-and-nobody-else"),
    "whatever is read after a doubt counts as a renewal": ("a-promotion-that-is-wedged-and-nobody-else"),
    "the detach is not verified": "a-receiver-that-lingers-behind-a-link-that-returns",
    "commits stop waiting before the degrade is recorded": "commits-that-stop-waiting-too-early",
    "a doubt is forgotten by the leader": "a-doubt-of-the-leader",
    "a standby is recorded before commits are known to wait for it": ("a-standby-is-recorded-while-etcd-answers-badly"),
    "a standby is recorded that has not flushed everything": ("a-standby-is-recorded-while-etcd-answers-badly"),
    "two timelines of one number are taken for one": "two-promoted-apart",
    "a promotion that was cut in two goes on as a primary": "a-promotion-that-is-cut-in-two",
    "a promotion that hangs is waited for without end": "a-promotion-that-is-wedged",
    "the long permission of a pause outlives it": "a-leader-that-hangs-as-a-pause-ends",
    "what was known of an earlier life counts as confirmed": ("a-swap-of-an-earlier-life-arrives-just-before"),
    "a crashed primary is started as a standby's copy would be": ("a-primary-that-died-is-cut-off-as-it-comes-back"),
    "a standby without room claims": "a-standby-whose-disk-is-full",
    "Postgres starts although its handover is offered": "a-handover-and-a-start-beside-it",
    "a switchover to who is not promotable": "a-switchover-while-alone",
    "who was passed over is rewound": "a-leader-that-was-passed-over-returns",
    "who was passed over follows where it is": "a-namesake-that-somebody-follows",
    "only the leader counts as passed over": ("a-third-node-holds-more-than-the-one-that-was-forced"),
    "who makes room for another machine does not count as passed over": (
        "a-node-that-makes-room-holds-more-than-the-one-that-was-forced"
    ),
    "the next leader forgets who was passed over": "passed-over-and-then-another-leader",
    "an offered handover is waited for without end": "an-offer-that-nobody-takes",
    "who waits goes by its own ttl": "a-ttl-that-differs",
    "what is left of a longer permission is forgotten": "a-ttl-that-shrinks",
    "WAL from the backups counts as a copy": ("a-standby-that-was-passed-over-gets-wal-from-the-backups"),
    "a standby whose WAL is gone at its leader waits for it": ("a-copy-that-was-cut-off-and-its-wal-gone"),
    "old data expires although the cluster has left its history": "a-forced-failover-drops-what-a-clone-has-proven",
    **BY_PLAN,
    **GIVEN_BY_PLAN,
    **BY_PEOPLE,
    **BY_PLAN_OF_GUARDS,
    **BY_PLAN_OF_CALM,
    **BY_PLAN_OF_MAJORITY,
    **BY_PLAN_OF_UNHEARD,
    **BY_PLAN_OF_NUMBERS,
    **BY_PLAN_OF_START,
    **BY_PLAN_OF_WITNESS,
}
"""The kept plan that is known to find it; the rest are found by one of the kept plans."""

ALL = (*MUTANTS, *FAST, *GIVEN, *RETURN, *PEOPLE, *GUARDS, *CALM, *MAJORITY, *UNHEARD, *NUMBERS, *START, *WITNESS)

_CHECK = ("decide/next_decision.py", "    check_invariants(view, decision)\n", "")


def main(names: str = "", *, known: bool = False) -> int:
    """Run those whose name contains `names`, one a core; 1 when one survives.

    `known`: each only on the plan that has found it before, which takes minutes.
    """
    chosen = [mutant for mutant in ALL if names in mutant.name]
    left = [mutant.name for mutant in survivors(chosen, known=known)]
    print(f"{len(chosen)} planted; survived: {', '.join(left) or 'none'}")
    return 1 if left else 0


def survivors(chosen: Sequence[Mutant], *, known: bool) -> list[Mutant]:
    """Those that the simulator does not find."""
    with ThreadPoolExecutor(os.cpu_count() or 1) as pool:
        found = list(pool.map(lambda mutant: _found(mutant, known=known), chosen))
    return [mutant for mutant, one in zip(chosen, found, strict=True) if not one]


def _seeds(mutant: Mutant, *, known: bool) -> list[str]:
    if not known:
        return ["--seeds", str(SEEDS)]
    if mutant.name in BY_KEPT:
        return ["--plan", f"simulator/regressions/{BY_KEPT[mutant.name]}.json"]
    seed = BY_SEED.get(mutant.name)
    return ["--seeds", "0"] if seed is None else ["--seed", str(seed), "--slow"]


def _found(mutant: Mutant, *, known: bool) -> bool:
    began_s = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="mutant-") as place:
        plant(mutant, Path(place))
        argv = [sys.executable, "-m", "simulator", *_seeds(mutant, known=known), "--first"]
        done = subprocess.run(argv, cwd=place, env=dict(os.environ, PYTHONPATH=place), capture_output=True, text=True)
    took_s = time.monotonic() - began_s
    lines = done.stdout.splitlines()
    how = next((line.strip() for line in lines if "VIOLATED" in line), "SURVIVED " + done.stderr)
    where = lines[0].partition(":")[0] if done.returncode == 1 and lines else "-"
    print(f"{mutant.name:62} {where:28.28} {took_s:5.1f} s  {how[:150]}", flush=True)
    # What merely breaks our own code is not found by a promise.
    promises = [f"VIOLATED {rule}" for rule in mutant.breaks]
    return done.returncode == 1 and any(promise in done.stdout for promise in promises)


def plant(mutant: Mutant, place: Path) -> None:
    """A copy of the code with the bug in it.  Raises ValueError when the text is not there."""
    for name in ("flightmode", "simulator"):
        # With what is compiled already: it is taken for each file that has not changed.
        shutil.copytree(ROOT / name, place / name)
    for name, text in edited(mutant).items():
        (place / name).write_text(text)


def edited(mutant: Mutant) -> dict[str, str]:
    """Return each edited file by its path in the repository.  Raises ValueError: no match.

    An edit names a file below `flightmode/`, or a file of the simulator's own fence.
    """
    texts: dict[str, str] = {}
    for path, old, new in (_CHECK, *mutant.edits):
        name = path if path.startswith("simulator/") else f"flightmode/{path}"
        text = texts.get(name) or (ROOT / name).read_text()
        if text.count(old) != 1:
            raise ValueError(f"{mutant.name}: {name} holds it {text.count(old)} times: {old!r}")
        texts[name] = text.replace(old, new)
    return texts
