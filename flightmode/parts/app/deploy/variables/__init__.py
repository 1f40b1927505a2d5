"""`flightmode env`: changes the application's variables and secrets, without a whole `provision`.

The owner's flightmode.toml and secrets file stay the source of truth.  The command works over SSH, because no secret
may pass through etcd.

  1. Edit both files in memory, and validate them.
  2. Lock the application's machines.  Refuse if they differ from the owner's files in any other variable.
  3. Check the running release with the new environment, as `provision` does.
  4. Write the owner's files.  Then, on one machine after another: drain, install the environment, restart, check the
     health, and end the drain.
  5. If that fails, restore the owner's files, and then the environment of each machine that has changed.
  6. Make the same edit in each machine's own flightmode.toml, and keep its modification time.  So `provision` finds
     nothing to do, and the owner's other edits stay pending.

A machine's previous files are saved as in `../provision/`.  So after an interruption, both the same command and
`provision` finish the change.

Reading order
  edit.py          step 1, and the writing of the owner's files.  secrets_text.py edits the secrets file's text
  rollout.py       steps 2 to 5
  host_configs.py  step 6
"""
