"""The logic of the commands that inspect or change a whole cluster.

A verb in `cli/commands/` parses its arguments, calls a function here, and prints the result.  An operation
reports its progress as events (`local/progress_events.py`), and fails with an error of `errors/`.
The commands of an optional part are in that part, which extends these through the `hooks.py` modules.

The flow
  1. `local/` reads the cluster's directory: flightmode.toml, and the certificates and secrets beside it.
  2. `checks/` refuses what is unsafe now, such as a risky change during a flight or a drill.
  3. The operation acts in one of three ways:
     - It submits a request to a node's API and waits until an agent has carried it out, as `switchover`
       and `failover` do (`clients/submit_and_await_request.py`).
     - It plans steps with `provision/` and runs them over SSH, one machine at a time if the cluster
       serves, as `upgrade` and `config apply` do (`rollout/`).
     - It works on a database node itself, as `restore` does (`backups/`).  Typed on the operator's
       machine, such a command is sent to a node by `cli/run_on_node.py`.
  4. After a change of the machines, it waits until the cluster is healthy (`checks/cluster_health.py`).

The stored state
  - Open requests are in etcd, and belong to the agents.
  - The cluster's directory has the records of unfinished work: replacements of nodes in `leaving/`
    (`local/unfinished_node_replacements.py`), a renewal of all secrets (`credentials/renewal_record.py`),
    and restores whose result has not been seen (`backups/awaited_command.py`).

After an interruption
  A submitted request stays open until it is carried out or expires, also if nobody waits for it.  A
  command that changes machines continues when it is typed again, from the hosts' facts and those records.
  A restore that was sent to a node goes on there, and the same command then shows its result.

Reading order
  status.py, switchover.py  two short operations; each other module at this level serves a few verbs too
  local/cluster_dir.py      the cluster's directory
  clients/                  how a command reaches the nodes; start with api.py
  rollout/                  provision.py, and then rolling_update.py, which changes one machine at a time
  nodes/                    replaces, reinstalls, moves and removes machines
  credentials/              renews certificates and passwords, and rebuilds a lost directory
  backups/                  the restores; the guide of the package `flightmode.backups` comes first
  major_upgrade/            the operator's part of `upgrade --postgres`
  logs/, monitoring/        `flightmode logs`, and the files for Prometheus and Grafana
"""
