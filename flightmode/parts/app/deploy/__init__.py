"""Deploys the application, takes a release back, and restarts it without a pause.

The flow
--------
`flightmode deploy` packs a commit, uploads it to the database nodes, gives the cluster an *order*, and watches
(`ordered_deploy.py`).  A steward starts a *conductor* for the order, which reaches each machine through its *runner*.
Where the cluster can't do that, the command itself reaches the machines over SSH (`deploy.py`).  Both ways lock the
machines, and then run the same rollout:

    BUILD     Build the release on each machine that lacks it.
    SHARE     Give every machine the static files.
    ASK       Load the release, and check its settings.
    MIGRATE   Run the migration, on one machine.
    CHECK     See which machines are healthy.  Those that serve no customers go first.
    Then, for one machine after another:
      DRAIN     Keep new requests away, and wait for the running ones.
      PAUSE     Pause the workers of all releases but the newest, which would discard its new tasks.
      SWITCH    Change the link, restart, and check the health page.  Replaced workers finish their tasks meanwhile.
      RESUME    Resume paused workers, when no machine has a newer release any more.
      UNDRAIN   Let requests in.  Then CHECK the switched machines again.
      JUDGE     Once, before the second machine: compare what customers get.  Only a conductor does this.
    HOLD      Drain the machines that were left out.

A rollback is the same run towards an earlier release, without ASK and MIGRATE.  A *catch-up* is the same run towards
the current release, for machines that have missed it.

When a step fails
-----------------
A step returns None, or a `Problem`.  The first problem of the release turns the run around.  Say that the second
machine fails its health check.  It is still drained, so it is switched back first, and undrained.  Then the first
machine is drained, switched back and undrained.  A third one is never touched, and the migration is not undone.  The
command ends with ReleaseUnhealthy.  If the old release fails too, the machines on which the new one works keep it.

An exception is not the release's fault: a machine was lost, or a drain was refused.  The run stops where it is.

The stored state
----------------
- `DeployRecord` has the releases that have served, the target of an open change, and the drains that a deploy has
  made.  It is in etcd.  For work over SSH, each machine has a signed copy (`record_copies.py`).
- `ReleasesRecord`, in etcd, has the `DeployRecord`, the open order, and the last outcomes.
- Each machine's disk says what is built, current, migrated and checked.  It is read again after each step that
  changes it, waits or fails.
- `DeployProgress` is what one run has seen.  It is stored nowhere.

After a crash
-------------
The record names a change before its first step, and a drain before it is made.  Each step may be repeated.  So a new
run starts with an empty `DeployProgress`, waits for any step that still runs, and skips what the machines have done.
A steward starts that run if a conductor dies.  Over SSH, the user repeats the command.

Reading order
-------------
1. `rollout.py` carries out the steps, and `deploy_rules.py` chooses them.
2. `deploy_connections.py` has the machines, their lock and their record.  `deploy_drains.py` has the drains.
3. `machine_steps.py` lists all that a machine can be asked.  The `*_scripts.py` modules render its shell commands.
4. `release_change.py` is what both ways share around a rollout.  `deploy.py` calls it over SSH.
5. `conductor.py` calls it for an order, with `conducted_machines.py` and `order_session.py`.
6. The larger steps: `release_builder.py`, `distribute_static_files.py`, `check_release.py` and `customer_judge.py`.
7. Other users of the machines: `restart.py`, `deploy_to_lagging_machines.py`, `staging_deploy.py`, `one_off.py` and
   `check_settings.py`.
"""
