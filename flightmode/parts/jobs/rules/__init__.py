"""The pure rules of scheduled jobs: when one is due, who may start it, and what is reported."""
