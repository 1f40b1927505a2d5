"""The names of the hosts and people in a lab."""

DATABASES = ("ams", "fra")
WITNESS = "wit"
NODES = (*DATABASES, WITNESS)
DEPUTY = "deputy"
APP = "app"
"""The host of the application and its proxy, in labs that have one."""
