"""The user's application: from a commit to running processes, on two or more machines.

The seven subjects, each with its own guide.  One imports only those below it, which import-linter checks.
  deploy/     changes the release on all machines without downtime, and rolls a bad one back
  release/    packs a commit or an image, builds it on each machine, and checks it before it starts
  workers/    restarts background workers without killing a task, and notices those that crash or stall
  machines/   sends *steps* (typed shell commands) to a machine, and renders its systemd units and sandbox
  migration/  guards `app.migrate`, so that customers neither queue behind it nor meet a schema their code doesn't fit
  project/    reads the files of a commit without running them: the plan of its build, and the draft for `init`
  uploads/    gives the application the bucket of [uploads], and checks that bucket
The table [app] of flightmode.toml turns them all on, and `hooks/` adds them to the core.

From a commit to a running process
  1. `flightmode deploy` (cli/commands/deploy.py) calls `pack_release` in release/source/pack.py.  It makes one
     archive of the commit's files and the plan of their build.  release/image/pack.py does so for an image.
  2. `OwnerOrders.deploy_commit` (deploy/orders/commands.py) uploads the archive to the database nodes, and
     submits an *order*: a signed request, stored in etcd.  The command only watches from here on.
  3. A node's steward starts the *conductor* (deploy/orders/conductor.py), the process that carries the order out.
     It locks the machines, and calls `ReleaseChange.deploy`, which calls `DeployRollout.roll_out`.
  4. `roll_out` (deploy/rollout.py) is the deploy itself.  It has a `ReleaseBuilder` (release/builder.py) build the
     archive into a read-only directory on each machine, runs the migration, and switches one machine after another.
  5. The step `Switch` (deploy/steps.py) points the link `current` to that directory, and restarts the units.
  6. systemd starts each unit (machines/provision/units.py) through machines/provision/run_in_release.sh, which
     enters `current` and executes `app.command`, or a worker's command.

Related code outside this package
  config/app.py, model/app/    the settings, the paths on a machine and the stored records
  daemon/release_conductor.py  the conductor's process, and release_runner.py the one that runs its steps as root
  parts/entry/                 drains a machine, and counts the errors that customers get
"""
