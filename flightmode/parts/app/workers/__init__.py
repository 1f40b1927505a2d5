"""The application's background workers: replaces them without losing a task, and watches them.

Each entry of `app.workers` is the systemd unit `flightmode-worker-NAME.service` on every machine of the application
(`machines/provision/units.py`).  A *singleton* is a worker in `app.run_once`, such as Celery beat.  It runs
permanently like any other, but on only one machine at a time.  Stored names and messages say that it "runs once".

What happens to a worker in a deploy
  A worker discards a task that it doesn't know.  So while the machines have different releases, only the workers of
  the newest release take tasks.  `deploy/rules/next_step.py` orders the steps, and `deploy/rollout.py` runs them.
  1. `PauseWorkers` runs on all other machines, before the first machine is switched.  `pause_workers` creates a pause
     marker for each worker, and then restarts the worker as in 2.  The new process waits in the unit's start script,
     `machines/provision/run_in_release.sh`, while the marker exists.  A singleton that takes no tasks is not paused.
  2. `Switch` (`deploy/steps.py`) runs on one machine after another.  It changes the link `current`, and calls
     `restart_workers`.  That moves each old worker's processes out of their unit into a systemd scope, and signals the
     worker to finish its tasks and exit.  The unit then starts again, with the new release, while the old worker
     finishes beside it.  An old worker that still runs after an hour is killed.
     A worker finishes *in place* instead, inside its unit, if it is a singleton, if it has two scopes already, or if
     memory is short and no shell wraps it.  Its successor starts only when it has exited, and the deploy warns of that.
  3. `Switch` then removes this machine's pause markers, and runs `machines/health_check.py`.  The workers must stay up
     for 5 s.  Unless one has crashed by then, the machine gets customers as soon as its page answers, and CHECK_WORKERS
     waits for the rest.  A worker that keeps exiting fails the check, and the deploy switches all machines back.
  4. A rollback, or a deploy that switches back, goes to an older release.  So it pauses each machine but the last
     before its switch, and leaves the markers (`Switch.keeps_paused`).  `ResumeWorkers` removes them at the end.

  These steps reach `replace_workers.py` through their shell commands.  `steps.py` renders `PAUSE_WORKERS` and
  `RESTART_WORKERS` as `python3 -I -c SOURCE SETTINGS pause|restart UNITS`, where SOURCE is that file's text.  So root
  runs its `main` on the machine.  `RESUME_WORKERS` is a plain `rm`.  The staging site only has its units restarted.

A singleton's lease
  The lease is a row in PostgreSQL.  On each machine, the singleton's unit waits in `provision/worker_exit_lease.sh`,
  and the machine's proxy calls `LeaseKeeper.run_round` every 5 s.  Each renewal lets the holder run the worker for
  40 s by its own clock.  The proxy writes that deadline to a file, and the script stops the worker when it passes.
  Another machine takes over when the row has not changed for 100 s, and each new primary restarts that count.
  A deploy doesn't move the lease.

Watching
  - Crashes: systemd restarts a worker after any exit, and `worker_exit_lease.sh` records the exit.  The proxy calls
    `AppWatcher.read_report`, and sends the result to the nodes.  There, `check_workers` turns it into findings.
  - Stalls: a timer runs `guard_workers` every minute.  It restarts a worker that is idle while a task waits for it.
    The same look finds queues that fall behind, and sets aside a Celery task that keeps exhausting the memory.
  - Failed tasks: for ten minutes after a switch, a unit runs `machine/count_tasks.py` on the workers' log.  The proxy
    sends the counts to the nodes, and `deploy/rules/task_comparison.py` judges the release by them.
  - A hung web server: the proxy's `WebServerGuard` has it restarted if it answers nothing beside a healthy database.
  - The containers' files: a timer runs `machine/layer_scan.py`, and `check_layers` turns its result into findings.

The stored state (`model/app/app_report.py` has the names)
  /run/flightmode-workers/
    UNIT.paused, UNIT.rebooting  root's markers: the worker waits for a deploy, or for a planned reboot
    UNIT/exits                   the worker's last 100 exits that nobody asked for
    UNIT/intended                the worker was asked to exit, so its next exit is no crash
    UNIT/running                 the singleton runs on this machine
  /run/flightmode-leases/        the proxy's files: each singleton's deadline, `boot.hold`, and `web.restart`
  /run/flightmode-stall-guard/   each worker's `StallHistory`, the `QueueWatch`, and the report for the proxy
  /run/flightmode-task-counts/   the counts of the last minute's tasks
  The table flightmode.leases has a row for each singleton.  In the cache, the list `flightmode:aside:QUEUE` has the
  tasks that are set aside, and `flightmode:trial:TAG` marks one that was put back.  Nothing else outlasts a boot.

After a crash or a boot
  If a deploy dies, workers may stay paused.  The proxy reports that, and the next deploy or the cluster's catch-up
  resumes them.  A singleton outlasts a restart of the proxy, but stops at its deadline if the proxy stays down.
  Before a planned reboot, `finish_before_reboot` waits for the running tasks.  After any boot, the workers wait until
  the nodes confirm the machine's release, or until it is clear that no node can tell (`BootHold`).

Reading order
  steps.py             the steps and shell commands that restart, pause and resume
  replace_workers.py   the program that those commands run on the machine
  boot_hold.py         the wait after a boot
  lease_keeper.py      a singleton's lease, which uses lease_table.py and lease_deadline_file.py
  local_app_state.py   the proxy's report on the release, the workers and the files
  stall_guard.py       stalled workers, which uses worker_processes.py and queue_survey.py
  queue_watch.py       old and killed tasks, which uses task_lists.py
  queue_layouts.py     where a worker's queues are, which uses celery_control.py and celery_bindings.py
  web_server_guard.py  a hung web server
  rules/               the decisions, as pure functions
  provision/           the script, the timers and the units that all this needs on a machine
"""
