"""The decisions of a deploy, as pure functions.

  next_step.py  the next step of a rollout
  orders.py     who may give which order (a request to deploy, roll back or restart), and when
  catch_up.py   when the cluster orders a *catch-up*: a rollout of the current release to machines that missed it

The other modules roll back a bad release automatically.  A broken release often passes its health check, so they
judge it by the responses that the web entries count, and by the tasks that the workers log.
Without [entry], they do nothing.

  1. During a deploy, the first machine that has customers is a canary.  If its pages clearly fail more than before,
     and more than on the other machines, the deploy is rolled back.
  2. For half an hour after it, the release is *watched*.  Lasting errors or slow pages cause a *trial*: a canary
     rollback of one machine, which the others follow only if its customers do better.  A trial for failing tasks takes
     all machines back, because only the newest release's workers run while the machines differ.
     Slow pages and failing tasks often have causes that pass.  So the release returns even after a trial that has
     helped, and goes only if the symptom comes back and a second trial ends it again.
     They get a trial only in the first two minutes, and only if the deploy has found no `RollbackRisk`.
     Apart from that repeat, a release gets one trial for each symptom, and none after that for errors.
  3. For half an hour after an automatic rollback, the previous release is watched in turn.  If it fails, that is
     only an alarm: the cluster never switches again.

No migration is ever undone, so the previous release may fail on the new schema.  If both releases fail, the previous
one wins only with less than a quarter as many errors, because the new one fits the schema.

A compromised machine can lie in its entry's report.  It can then fail a deploy, or cause, decide or prevent a
trial, but it can't choose any release other than the previous one.

  page_comparison.py       what counts as clearly worse or better, page by page
  slow_pages.py            which answers are slow, to be compared like errors
  release_comparison.py    the verdicts of 1 and 2 for pages
  task_comparison.py       the verdicts of 2 for tasks
  suspicions.py            which symptom gets a trial
  previous_release.py      the verdict of 3
  bad_release_findings.py  what `status` and `preflight` say about them

`python -m simulator.releases` runs these rules on random sites, with bots, failovers and outages.
"""
