"""Has the cluster carry out a deploy, a rollback or a restart, so that it ends without the computer that began it.

The terms
  order      a job: one such request, signed and stored in etcd.  At most one is open.  The owner, CI, a deputy
             and the stewards give orders; `../rules/orders.py` says who may give which, and which interrupts which.
  conductor  the job's coordinator: a child process of a database node's steward, which exists only for one order
  runner     the remote executor: a process on each of the application's machines, which runs the conductor's
             steps as root.  It takes no shell commands, but only a fixed list of steps with validated fields.
  catch-up   reconciliation: an order that gives the wanted release to the machines that lack it, with no migration
  trial      a tentative rollback, which is undone unless it ends the errors, slow pages or failing tasks

The flow
  1. `flightmode deploy` uploads the release's archive to the database nodes, and posts the order to one of them.
  2. That node's API (`../api/routes.py`) checks the order, and stores it as the open one.
  3. The duty `releases` runs in the steward of every database node.  One that has the archive writes its name
     into the order, starts a conductor, and keeps writing a heartbeat.
  4. The conductor connects to the runners (`machines/runner/`), locks the machines, and runs the rollout that the
     guide in `../__init__.py` describes.  It writes its progress to etcd, and finally the outcome.
  5. The command reads both from any node's API, prints the progress, and exits with the outcome.
  The duty `release-checks`, on the leader, orders catch-ups and trials.  Those begin at step 3.

  The owner's command uses SSH instead (`../over_ssh.py`) if a node takes no orders yet, or if the archive is too large.
  So does a rollback while the nodes or a runner don't answer, and a deploy without [entry] while the nodes don't.

The stored state
  - etcd has the `ReleasesRecord`: the open order, the last outcomes, the record of the deploys, and the watch of a
    new release.  Two further keys have the order's progress and the heartbeat (`../store/records.py`).
  - A database node keeps each upload for an hour, and the open order's until that ends (`../store/archives.py`).
  - Each machine has the lock, its releases, and a signed copy of the record of the deploys.  From these copies a
    conductor learns of a rollback over SSH.
  - The cluster's directory has `unseen-rollback.json` until a command has seen the end of its rollback.

After a crash
  - Of the command: the order continues.  The same command, typed again, watches the open order.
  - Of the conductor: its steward starts another one, up to five in all.  If the steward or its node is lost, another
    node takes over after 20 seconds without a heartbeat.  The new conductor takes the machines' locks, so that its
    predecessor's steps are refused.  It waits for any running step, and skips what the machines have done.
  - Of a machine: the conductor tries once more without it, and it stays drained until it has caught up.  But a deploy
    is given up if no other machine has begun to switch, because the lost one may still be migrating.

Reading order
  commands.py        `deploy`, `rollback` and `releases`, for the owner and for CI, and the owner's `restart --app`
  client.py          submits an order and watches it.  upload.py sends the archive
  conductor_duty.py  the duty `releases`
  conductor.py       carries out each kind of order.  `daemon/release_conductor.py` is its process
  session.py         all that a conductor writes to etcd
  customer_judge.py  watches the responses of a canary
  runner_steps.py    the steps that a runner accepts.  `daemon/release_runner.py` is its process
  checks_duty.py     the duty `release-checks`
  duties.py          builds both duties
"""
