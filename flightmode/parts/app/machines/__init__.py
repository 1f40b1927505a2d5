"""The application's machines: what is installed on them, and how a deploy gives them commands.

This package doesn't decide what to do.  `deploy/` does, and asks each machine for one *step* after another.

From a commit to a running process
  1. `flightmode provision` installs the systemd units (`provision/units.py`): `flightmode-app.service` for the web
     server, and `flightmode-worker-NAME.service` for each worker.  They don't start until there is a release.
  2. A deploy packs the commit into an archive.  The step `ReceiveArchive` stores it on each machine, and `Build`
     (`release/source/steps.py`) or `UnpackImage` (`release/image/steps.py`) turns it into `releases/NAME`.
  3. The step `Switch` (`deploy/steps.py`) points the link `current` to that directory, and restarts the units.
  4. systemd starts the process.  A unit's `ExecStart` is `/etc/flightmode/app/run /opt/flightmode-app/current COMMAND`,
     and that script is `provision/run_in_release.sh`.  It enters the release, puts its `.venv/bin` on the PATH, and
     executes the command from flightmode.toml with bash.  If the release is an image, `run_image.py` has podman run it.
  5. `Switch` ends with `health_check.py`, which waits until the page answers and the units stay up.

How a step reaches a machine
  A step is a frozen dataclass, whose `render` returns a shell command for root.  Each step may be repeated.
  `steps.py` has the base classes and the common steps.  The other subjects define theirs in their own `steps.py`.
  1. `DeployMachines.hold_lock` locks all machines, and reads their state and the deploy record.
  2. `DeployMachines.run_step` gives a step to the machine's `MachineLink`.  There are two kinds:
     - Over SSH, `SshLink` renders the step on the owner's computer, and runs the command.
     - A conductor, which is a deploy's process on a database node, sends the step as data to the machine's runner
       (`runner/`).  The runner is root, so it takes no command text: it validates and renders the step itself, and
       accepts only those that `deploy/orders/runner_steps.py` lists.
  3. A step that runs the user's code, such as a build or a migration, does so in a transient unit (`sandbox.py`).

The stored state (`model/app/app_paths.py` has all names; the staging site has a second set)
  /opt/flightmode-app/
    archives/, releases/    each release as it arrived, and as it was built
    containers/             for images: the user namespace, and the file system of the writable layers
    built/                  a marker for each release whose build is complete
    current, previous       links to the running release, and to the one before the last switch
    passed, migrated        the release that passed the health check, and the last successful migration
    incompatible            the last migration after which the earlier releases may fail
    deploys.json            a signed copy of the deploy record, for work without the nodes (`record_copies.py`)
  /etc/flightmode/app/      the script `run`, and the file `environment` with the variables and secrets
  /var/lib/flightmode-app/  the application's home: the only directory that it may write, besides its /tmp
  /run/flightmode-deploy/   the lock

After a crash or a boot
  If a deploy dies, its current step runs on.  Its lock ends with its SSH connection or after `LEASE_S`, and a later
  conductor takes over an earlier one's at once.  The next deploy waits for that step, and then reads from each disk
  what is done.  A marker is written after the work that it stands for, so interrupted work is repeated.
  A boot clears the lock, and systemd starts the units with `current`.  The workers first wait until that is known
  to be the wanted release (`workers/boot_hold.py`).

Reading order
  steps.py            what a step is, and the common ones
  deploy_machines.py  the machines of one deploy: their lock, their state (`state.py`) and the record
  links.py            carries steps to the machines
  lock_scripts.py, disk_scripts.py, unit_scripts.py, sandbox.py   the shell commands that steps share
  health_check.py     the program that checks a release on its machine
  record_copies.py    which copy of the record counts.  `trusted_digests.py` is the owner's memory of archives
  provision/          the units, the environment and the firewall
  runner/             the path from a conductor to a machine
  run_image.py        runs a command in an image, with podman.  `image_access.py` prepares a machine for that
  run_in_network.py   gives an image's web server a network of its own, if its port is not the site's
  make_user_namespace.py  makes the user namespace in which podman runs
"""
