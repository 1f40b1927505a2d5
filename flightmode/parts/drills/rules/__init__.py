"""The rules of drills.  Pure.

`plan` says what a drill would do, and `guard` whether it may.  `holds` has the commands that keep
it away.  `steps` takes a drill from phase to phase, `evidence` reads the cluster's state, and
`verdict` judges the outcome.
"""
