"""Checks the settings of a built release before it is migrated or started.

1. `check_release` sends the step `ProbeRelease` (steps.py) to each machine.
2. The program in probe/ loads the application with production's variables, and prints `ReleaseFacts`.
   An image's ENTRYPOINT that prepares each command then starts it again, unless the image is refused already.
3. `judge_release` (rules/release_findings.py) turns the facts of all machines into findings, each with a remedy.
4. `read_running_faults` checks the running release in the same way, with today's variables.  A definite finding stops
   the deploy only if that release lacks it (`has_new_fault`).  If it gives no answer, every definite finding is new.
"""
