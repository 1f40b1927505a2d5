"""Django Q runs a task.  This file is also the settings."""

import os

SECRET_KEY = "test"
INSTALLED_APPS = ["django_q"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
Q_CLUSTER = {"redis": os.environ["URL"], "workers": 1, "timeout": 30, "save_limit": -1, "scheduler": False}

if __name__ == "__main__":
    import django

    django.setup()
    from django_q.tasks import async_task

    async_task("os.mkdir", "done")
