"""The decisions of a deploy, as pure functions.

  next_step.py  the next step of a rollout
  orders.py     who may give which order (a request to deploy, roll back or restart), and when
  catch_up.py   when the cluster orders a *catch-up*: a rollout of the current release to machines that missed it

The other modules roll back a bad release automatically.  A broken release often passes its health check, so they
judge it by the responses that the web entries count.  Without [entry], they do nothing.

  1. During a deploy, the first machine that has customers is a canary.  If its pages clearly fail more than before,
     and more than on the other machines, the deploy is rolled back.
  2. For half an hour after it, the release is *watched*.  Lasting errors cause a *trial*: a canary rollback of one
     machine, which the others follow only if its customers do better.  A release gets at most one trial.
  3. For half an hour after an automatic rollback, the previous release is watched in turn.  If it fails, that is
     only an alarm: the cluster never switches again.

No migration is ever undone, so the previous release may fail on the new schema.  If both releases fail, the previous
one wins only with less than a quarter as many errors, because the new one fits the schema.

A compromised machine can lie in its entry's report.  It can then fail a deploy, or cause, decide or prevent the one
trial, but it can't choose any release other than the previous one.

  page_comparison.py       what counts as clearly worse or better, page by page
  release_comparison.py    the verdicts of 1 and 2
  previous_release.py      the verdict of 3
  bad_release_findings.py  what `status` and `preflight` say about them

`python -m simulator.releases` runs these rules on random sites, with bots, failovers and outages.
"""
