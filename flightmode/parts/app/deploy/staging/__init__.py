"""The staging site: a second instance of the application, which runs against a scrubbed copy of the database.

`parts/staging/` makes that copy.  The site runs on one machine, with its own user, units, directories and firewall,
and the entries ask for a password.  Its settings are derived from production's
(`config/derived/derive_staging_config.py`), so the same code builds, migrates and restarts it.

`flightmode provision` prepares the machine.  All that depends on the copy is left to `flightmode deploy --staging`,
which works over SSH, and may be repeated after an interruption.

Reading order
  deploy.py       `flightmode deploy --staging`.  It uses the next four modules, in this order
  find_copy.py    finds the copy, and its password
  environment.py  the site's variables, which must not have production's values
  site_files.py   the site's units and files, and the shell commands that install them
  probe.py        requests a page through each entry, after the rollout
  provision.py    what `flightmode provision` installs for the site, and its removal
"""
