"""What `flightmode provision` does to a deployed application: it changes the settings without downtime.

`machines/provision/` renders the files that a host should have: the environment, and the units of the web server and
the workers.  Until a host has a release, they are written like all other files.  After that, a crash or a reboot
would start the application with unchecked settings, so they are installed last, on one machine at a time:

  1. Check the new settings against the running release, on one machine.
  2. Drain a machine, save its files, install the new ones, restart, check its health, and end the drain.
  3. If that fails, restore the saved files and stop.  The remaining machines keep their settings.
  4. Give the current release to the machines that lack it, and remove the application from those that have left.

The saved files stay in the directory `BEFORE` until the machine is healthy.  So after an interruption, the next run
sees the unfinished change, begins with that machine, and can still restore the files.

Reading order
  facts.py               reads the state of a host's application
  plan.py                decides what a host needs
  app_update.py          the steps above.  settings_scripts.py has their shell commands
  check_settings.py      step 1
  removal.py             removes the application and the staging site from a host
  unexpanded_secrets.py  warns of secrets whose value changes after an upgrade from 0.3.0 or ce759504
"""
