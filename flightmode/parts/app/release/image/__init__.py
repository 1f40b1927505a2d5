"""Runs an OCI image as a release.

The user's computer gets the image in `pack.py`: from a registry (`fetch_image.py`), or by building a commit
(`build_context.py`, `build_image.py`).  It keeps the layers in `layer_cache.py`.

The release's archive only describes it.  The layers travel in chunks: to the database nodes as uploads, and from there
or from another machine to each machine that lacks them (`builder.py`, `steps.py`).

On a machine, `unpack_image.py` turns the chunks into a directory, as the application's user.  Only root can
mark a release as an image.  The units are those of any release.  Their start script sees the mark, and calls
`machines/enter_image.py`.  systemd's `RootDirectory=` would change the root of a whole unit, but the jobs' supervisor
and the lease script of a worker are Flightmode's own programs, which the image lacks.

`machines/image_access.py` has what a machine changes while it runs an image, and `check/rules/image_findings.py` the
warnings and advice for the user.
"""
