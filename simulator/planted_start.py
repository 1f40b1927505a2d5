"""The planted bugs of a leader whose disk has lost WAL (S15)."""

from collections.abc import Mapping
from types import MappingProxyType

from simulator.planted import Mutant

_START = "decide/recovery/after_boot.py"
_SURVEY = "decide/recovery/survey.py"
_AWAIT = "decide/recovery/await_copies.py"
_ONLY = "decide/only_copy.py"
_MEMORY = "decide/update_memory.py"
_SYNC, _SOLO = "a-leader-forgets-in-a-power-cut", "a-lone-leader-forgets"
_LATE = "a-standby-that-was-ahead-returns-late"
_STARTS_LATE = "the-only-good-copy-has-etcd-but-no-agent"
_STANDBY_FORGETS = "a-standby-forgets-and-boots-first"
_Edit = tuple[str, str, str]

OVERLOOKS_SKIP = (_ONLY, "_ENDLESS, leader) is not None", "Lsn(0), leader) is not None")
"""A skipped timeline number also keeps the data of a node that was passed over, so those bugs need this too."""

COMPARES_NOTHING = (_START, "if not _must_compare(view):", "if True:")
"""The comparison also holds back a leader that a restored etcd names, so those bugs need this too."""

_BUGS: tuple[tuple[str, str, str, *tuple[_Edit, ...]], ...] = (
    ("a leader trusts its own disk", _SYNC, "S14", COMPARES_NOTHING),
    (
        "a leader asks only its standby",
        _SOLO,
        "S14",
        (_SURVEY, "self.own, (*self.nodes, *self.stores))", "self.own, self.nodes)"),
    ),
    (
        "a standby that was ahead is rewound",
        _LATE,
        "I10",
        OVERLOOKS_SKIP,
    ),
    ("a standby that was ahead may be deleted", _LATE, "I10", (_ONLY, "if only_here is None else", "if True else")),
    (
        "a leader writes over the positions of a silent standby",
        _LATE,
        "I10",
        (_START, "    if survey.unknown:\n", "    if False:\n"),
        (_START, "    if has_lost_wal(view, survey):\n", "    if False:\n"),
    ),
    (
        "a machine that shows signs of life is not awaited",
        _STARTS_LATE,
        "I2",
        (_AWAIT, "    return is_member_fresh(view, name) or name in survey.live_machines", "    return False"),
    ),
    ("a silent standby of the sync set is awaited too briefly", _LATE, "I2", (_AWAIT, "Final = 60.0", "Final = 10.0")),
    (
        "a standby ignores that its last record had more WAL",
        _STANDBY_FORGETS,
        "I10",
        (_SURVEY, "evidence = list(view.memory.reported_wal)", "evidence = []"),
    ),
    (
        "a standby that has booted never waits for its silent primary",
        "a-standby-forgets-what-no-record-and-no-witness-has",
        "I2",
        (_AWAIT, "return not _has_third_copy_outlasted(view, survey, member)", "return False"),
    ),
    (
        "a proof of the WAL outlives a boot",
        "a-standby-forgets-while-etcd-refuses-its-record",
        "I2",
        (_MEMORY, "record.wal_proven_in_boot != view.boot_id", "record.wal_proven_in_boot is None"),
    ),
    (
        "a start that may lack commits takes the next number",
        _LATE,
        "I10",
        (_START, "_may_lack_commits(view, survey) or is_loss_accepted(view)", "is_loss_accepted(view)"),
    ),
)

START = tuple(Mutant(name, tuple(edits), breaks=(rule,)) for name, _, rule, *edits in _BUGS)
BY_PLAN_OF_START: Mapping[str, str] = MappingProxyType({name: plan for name, plan, *_ in _BUGS})
"""The kept plan that finds it."""
