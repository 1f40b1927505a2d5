"""`flightmode run`: runs one of the user's commands in the application's release, environment and sandbox.

The command runs at most once, and never outlives its SSH connection by more than `LEASE_S`.

  command.py    the flow: inspect the machines, start the command on one, and return its exit status
  placement.py  chooses the machine
  scripts.py    the shell commands, and the lease that stops the command when the connection is lost
"""
