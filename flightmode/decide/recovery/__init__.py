"""Gives a node the longest history before it becomes primary, if its own WAL may be incomplete (S14, S15).

That is the case after a boot, because a disk may have lost flushed WAL, and in a forced failover, because
the node is not in the sync set.  The failover of a healthy cluster does not come here.  Both cases take the
same steps, and differ only in who accepts a silent copy:

    step                         after a boot                            in a forced failover
    1. Survey the copies         the other database nodes, the witness and both storages
    2. Another node has more     it gets the lead                        the command names it, and stops
    3. A copy is silent          wait while its machine shows signs      the command names it, and asks the person
                                 of life, or until a person decides
    4. Choose the timeline       skip a number if a commit may be lost   always skip a number
    5. Add the missing WAL       fetch it from the witness and the storages, and prove its replay

A primary continues its old timeline only if every copy has answered, and none has more.  So no two copies
hold different WAL at one position of one timeline, and positions can be compared without reading any bytes.
The number of a new timeline records what was left behind: after the next number, nothing beyond the fork was
acknowledged, and a node with such WAL is rewound.  After a skipped number, that node keeps its data (FM633).

Read the modules in this order:

    after_boot.py         steps 1 to 5 for a leader
    survey.py             what the copies have answered, and what follows from that
    answer_survey.py      the other database nodes' part of step 1
    await_copies.py       step 3
    add_wal.py            step 5 for a leader
    forced_failover.py    steps 1 to 5 for a standby, before its claim
    plan_completion.py    which WAL step 5 fetches; `agent/complete_standby.py` carries that plan out
    foreign_storages.py   a storage with a timeline that no machine of the cluster knows
"""
