"""Runs an OCI image as a release.

The user's computer gets the image in `pack.py`: from a registry (`fetch_image.py`), or by building a commit
(`build_context.py`, `build_image.py`).  It keeps the layers in `layer_cache.py`.

The release's archive only describes it.  The layers travel in chunks: to the database nodes as uploads, and from there
or from another machine to each machine that lacks them (`builder.py`, `steps.py`).

On a machine, `load_image.py` gives the chunks to podman, and copies the static folders out of the image.  Only root
can mark a release as an image.  The units are those of any release.  Their start script sees the mark, and calls
`machines/run_image.py`, which starts `podman run`.

Podman never runs as the machine's root, but as the application's user in the unit's sandbox.  So a fault in it, or in
the order of a switch, gives nobody root.  Root only prepares three mounts after a boot
(`machines/prepare_containers.sh`): a user namespace with 65536 users, a file system of fixed size for the writable
layers, and a /proc.  `machines/image_access.py` has what else a machine changes while it runs an image.

A release that Flightmode 0.3 has unpacked has a directory `rootfs`.  It runs with the program that this version has
left on the machine, until it is pruned.  A machine that lacks such a release loads it into podman.
"""
