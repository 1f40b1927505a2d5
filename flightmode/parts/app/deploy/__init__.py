"""Deploys the application, rolls a release back, and restarts it, all without downtime.

This package has the middle of the way from a commit to a process.  ../release/source/pack.py packs the commit before
it, and systemd starts the process after it (../machines/provision/units.py).  ../__init__.py follows the whole way.

The flow
  `flightmode deploy` uploads a packed release, and submits an *order*: a signed request in etcd.  A database node
  carries it out, so the deploy ends even if the laptop closes (`orders/`).  If the cluster can't take an order, the
  command itself reaches the machines over SSH (`over_ssh.py`).  Both ways lock the machines, and run one rollout:

    BUILD              Build the release on each machine that lacks it.
    COPY_STATIC_FILES  Give every machine the static files.
    CHECK_RELEASE      Load the release without serving it, and check its settings.
    MIGRATE            Run the migration, on one machine.  ../migration/__init__.py explains its guard.
    SWITCH_ALL         Only if the old release doesn't fit the new schema: switch all machines while requests wait.
    CHECK_HEALTH       See which machines are healthy.  Those that serve no customers go first.
    Then, for one machine after another:
      DRAIN            Keep new requests away, and wait for the running ones.
      PAUSE            Pause the workers of all releases but the newest, because they would discard its new tasks.
      SWITCH           Change the link `current`, restart the units, and check the health page.  The replaced
                       workers finish their tasks meanwhile.  ../workers/__init__.py has their side.  At an image's
                       first start, workers and jobs wait for the web server, whose start script may migrate.
      RESUME           Resume paused workers, when no machine has a newer release any more.
      UNDRAIN          Let requests in.  Then check the health of the switched machines again.
      COMPARE_ERRORS   Once, before the second machine: the first is a canary, and its customers must not get
                       more errors than the others.  Only an order has this step.
      CHECK_WORKERS    Wait for what is left of the 5 s for which the workers must stay up after SWITCH.
    DRAIN_LEFT_OUT     Drain the machines that --without has left out.

  A rollback is the same run towards an earlier release, without CHECK_RELEASE and MIGRATE.  A *catch-up* is the same
  run towards the current release, for machines that have missed it.

When a step fails
  A step returns None, or a `Problem`.  The first problem of the release starts its rollback.  Say that the second
  machine fails its health check.  It is still drained, so it is switched back first, and undrained.  Then the first
  machine is drained, switched back and undrained.  A third one is never touched, and the migration is not undone.  The
  command ends with ReleaseUnhealthy.  If the old release fails too, the machines on which the new one works keep it.
  After an incompatible migration, the new release stays on all machines if its web server is healthy on any.

  An exception is not the release's fault: a machine was lost, or a drain was refused.  The run stops where it is.

The stored state
  - `DeployRecord` has the releases that have served, the target of an open change, and the drains that a deploy has
    made.  It is in etcd.  For work over SSH, each machine has a signed copy (../machines/record_copies.py).
  - `ReleasesRecord`, in etcd, has the `DeployRecord`, the open order, and the last outcomes.
  - Each machine's disk says what is built, current, migrated and checked.  It is read again after each step that
    changes it, waits or fails.
  - `DeployProgress` is what one run has seen.  It is stored nowhere.

After a crash
  The record names a change before its first step, and a drain before it is made.  Each step may be repeated.  So a new
  run starts with an empty `DeployProgress`, waits for any step that still runs, and skips what the machines have done.
  For an order, a steward starts that run.  Over SSH, the user repeats the command.

Reading order
  rollout.py           carries out the steps above, which rules/next_step.py chooses
  steps.py             the shell commands of SWITCH
  guarded_migration.py MIGRATE, and the hold of requests and workers.  migration_steps.py has their shell commands
  drains.py            DRAIN and UNDRAIN
  findings_gate.py     which findings of CHECK_RELEASE stop a deploy
  failure_report.py    the error of a failed rollout
  release_change.py    the checks before a rollout, and its result
  orders/              the usual way to a rollout, with api/ and store/.  over_ssh.py is the other way
  rules/               the decisions, as pure functions: the next step, who may order what, and what is a bad release
  lagging_machines.py  the catch-up
  restart.py           a restart of the current release
  provision/           applies changed settings and secrets, with such a restart
  variables/           `flightmode env`, which applies single variables in the same way
  staging/, run/, ci/  `deploy --staging`, `flightmode run` and the secret for CI
"""
