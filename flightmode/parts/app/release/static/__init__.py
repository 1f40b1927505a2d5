"""The static files of the last releases, which nginx serves on every machine.

During a deploy, a page from one release may request its files from a machine that runs another.  So every machine gets
the files of the last releases before any machine switches.

distribute.py collects each machine's inventory, merges the inventories into a catalog (catalog.py), copies the missing
files, and installs the catalog.  Its steps (steps.py) run static_store.py on the machine, which describes the storage.
"""
