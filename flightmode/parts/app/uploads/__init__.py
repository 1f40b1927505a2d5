"""[uploads]: the bucket in which the application keeps its files, so that they outlive a machine.

Flightmode stores no file there itself.  It gives the application the bucket's address and key, and checks the bucket
from the operator's computer.  The key reaches a machine only in the application's environment.

  access.py        reads a key from the secrets directory, and builds the application's variables
  bucket_trial.py  finds out what a key can do in a bucket
  findings.py      judges that, for `preflight`, `provision`, `deploy --staging` and each change of the key

The release check refuses an application that would store its uploads on a machine's disk: see release/check/.
"""
