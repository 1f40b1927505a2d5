"""What `flightmode provision` installs on the application's machines.  `parts/app/hooks/host.py` calls it.

desired_state.py           the entry point: the packages, directories and files of a machine
units.py                   the systemd units and their sandbox.  Each unit starts through `run_in_release.sh`
environment.py             the variables, with the user's secrets.  `secret_references.py` expands `${NAME}` in those
last_copy_of_secrets.py    refuses to erase a machine's secrets by accident
temporary_files.py         a /tmp on the disk for each unit
firewall.py                keeps the application away from link-local addresses and from Flightmode's ports
staging_site_isolation.py  keeps the staging site away from production.  It shares `port_guard_template.py`
runner_units.py            the units and the credentials of the runner
"""
