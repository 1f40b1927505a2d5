"""The WSGI module of the project of `deploys.py`.  It notes when it can answer."""

import os
import time
from importlib import import_module
from pathlib import Path

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "hats.settings")
application = import_module("django.core.wsgi").get_wsgi_application()
import_module("hats.urls")

# Only the web server's starts count.  A check of the release loads this module too.
if os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn"):
    with (Path.home() / "loaded").open("a") as loaded:
        print(time.monotonic(), file=loaded)
