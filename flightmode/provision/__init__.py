"""Brings Debian and Ubuntu hosts to the state that flightmode.toml describes, over SSH.

It runs on the operator's machine.  `operations/rollout/` calls it for `provision`, `config apply` and
`upgrade`.  Most modules are pure: they render a script, parse its output, or compare two values.

The flow
  1. `desired/` computes the packages, users, files and systemd units that a host should have.
  2. `facts/` asks each host what it has, with a read-only script.
  3. `plan.py` turns the difference into a `HostPlan`: ordered steps, or the reasons why the host is unfit
     (`checks/`).  If one host is unfit, no plan is run.  `--plan` stops here.
  4. `release/` gets Flightmode's wheels and its Python ready for each kind of host that needs them.
  5. `apply.py` runs the plans on all hosts at once.  On a serving cluster, restarts go one host at a
     time, with the primary after the other nodes (`rollout/`).
  An optional part adds to the desired state, the facts and the plan through `hooks.py`.

The stored state
  - The cluster's directory on the operator's machine has flightmode.toml, the keys and the passwords.
    `credentials/` decides which of them a host gets.
  - A host has its settings and secrets in /etc/flightmode, and its releases in /opt/flightmode, where the
    link `current` names the one that new processes run.
  - There is no list of finished steps: each run plans anew from the facts.

After an interruption
  The operator runs the command again.  Every step can be repeated, and a service that is older than its
  files is restarted, so a restart that was cut off is not forgotten.  A release becomes `current` only
  when it is complete.  Files that only work together, such as a key and its certificate, are uploaded as
  drafts, and the next run or the next boot finishes their renames (`commands/rename_together.py`).

Reading order
  step.py                   a step and a plan, as values
  desired/desired_state.py  what a host should have
  facts/host_facts.py       what it has
  plan.py                   the steps and their order; steps/, packages/ and network/ plan single subjects
  apply.py                  inspects the hosts and runs the plans
  commands/                 the shell commands that steps are made of
  service_probes/           asks a host's running services whether they work
  databases/                the roles, databases and extensions of [databases]
  adopt/                    makes an existing Debian PostgreSQL the first node
  plan_cluster_from_backup.py, apt_upgrade.py, uninstall.py  the plans for a new cluster from backups,
                            for `upgrade --system` and for `destroy`
"""
