"""Gives a node the longest history before it becomes primary, if its own WAL may be incomplete (S14, S15).

That is the case after a boot, because a disk may have lost flushed WAL, and in a forced failover, because
the node is not in the sync set.  The failover of a healthy cluster does not come here.  A *copy* is anything
that holds WAL: a database node, the witness or a storage.  Both cases take the same steps, and differ in who
gives up on a copy that does not answer:

    step                        after a boot                              in a forced failover
    1. Survey the copies        where does the WAL of each one end?       the same
    2. Another node has more    it gets the lead                          the command names it, and stops
    3. A copy is silent         go on if every acknowledged commit is     the command names it, and asks
                                found.  Otherwise wait while its machine  the person
                                is alive, and up to 60 s after that
    4. Choose the timeline      keep it if all have answered and none     always skip a number
                                has more.  Otherwise take the next
                                number, or skip one if a commit may
                                be lost
    5. Complete the WAL         fetch what the witness and the storages   the same, if necessary on a
                                have, and prove its replay                restored backup

Because of step 4, no two copies hold different WAL at one position of one timeline, so the survey compares
only positions.  The number of a new timeline also records what was left behind.  After the next number, nothing
beyond the fork was acknowledged, and a node with such WAL is rewound.  After a skipped number, that node keeps
its data (FM633).

After a boot, the node already leads, and nobody attends it.  So it takes one step in each iteration of the loop,
called from `leader.py` and `promotion.py`:

    after_boot.py         the five steps; start here
    survey.py             step 1: what the copies have answered, and what follows from that
    answer_survey.py      step 1, on the other database nodes
    await_copies.py       step 3
    add_wal.py            step 5: starts the job below, and repeats it until it succeeds
    foreign_storages.py   asks a person about a timeline that only a storage knows

In a forced failover, the node claims the lead only in the end, and a person sees each refusal.  So one job takes
steps 1, 2, 3 and 5, and the claim in `election.py` takes step 4:

    forced_failover.py           starts the job, and reports its outcome
    agent/complete_standby.py    the job, which both cases share
    plan_completion.py           which WAL the job fetches from which copy
"""
