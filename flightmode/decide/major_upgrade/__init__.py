"""The rules of a major upgrade (S12). docs/explanation/major-upgrade.md tells the whole story.

They come before the ordinary rules, and yield to them by returning None. Without a record of an
upgrade in the state, and without a request for one, they always yield.

`begin.py` accepts the request and waits for the checks. `leader.py` and `follower.py` take the
steps while clients are held. `background_steps.py` adds the steps that nothing waits for.
"""
