"""The user's application: its build, deploys, workers and staging site."""
