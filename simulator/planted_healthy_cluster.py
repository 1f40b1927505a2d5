"""The planted bugs of a cluster in which nothing else is wrong (I9, S7)."""

from simulator.planted import Mutant

BY_PLAN_OF_CALM = {
    "only one standby gets a slot": "three-nodes-that-are-left-alone",
    "who is counted on is replaced as soon as another one is fit": ("three-nodes-that-are-left-alone"),
    "the agent stands still every half a minute": "three-nodes-that-are-left-alone",
    "nobody carries out a switchover": "a-switchover-of-a-whole-cluster",
    "writes stop for a target that is far behind": "a-switchover-to-who-is-far-behind",
    "a target is kept from the last of the WAL": "a-switchover-with-much-to-send-at-the-end",
}
"""The kept plan that finds each."""

CALM = (
    Mutant(
        "only one standby gets a slot",
        (("decide/leader.py", "if name != view.me.name)\n", "if name != view.me.name)[:1]\n"),),
    ),
    Mutant(
        "who is counted on is replaced as soon as another one is fit",
        (
            (
                "decide/sync_set.py",
                "    return (unfit or gone) and any(_is_eligible_standby(view, name) for name in others)\n",
                "    return any(_is_eligible_standby(view, name) for name in others)\n",
            ),
        ),
    ),
    Mutant(
        "the agent stands still every half a minute",
        (
            (
                "agent/loop.py",
                "                    await self.wakeup.wait(decision.wake_s)\n",
                "                    await self.wakeup.wait(decision.wake_s)\n"
                "                    if self._adapters.clock.now_s() % 30 < 1:\n"
                "                        await asyncio.sleep(4.6)\n",
            ),
        ),
    ),
    Mutant(
        "nobody carries out a switchover",
        (
            (
                "decide/switchover.py",
                "    request = find_request(view, RequestKind.SWITCHOVER)\n    if request is None:\n",
                "    request = find_request(view, RequestKind.SWITCHOVER)\n    if view.now_s > 0:\n",
            ),
        ),
    ),
    Mutant(
        "writes stop for a target that is far behind",
        (
            (
                "decide/switchover.py",
                "    lacks = describe_target_lag(view, target)\n",
                "    lacks = None\n",
            ),
        ),
    ),
    Mutant(
        "a target is kept from the last of the WAL",
        (
            (
                "agent/stop_postgres_gracefully.py",
                "    if action.sending is not None:\n",
                "    if action.sending is not None and not action.fast:\n",
            ),
        ),
    ),
)
