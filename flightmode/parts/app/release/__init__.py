"""Releases: from a commit to a built and checked directory on each machine.

A *release* is one commit, or one image, under a name that also covers the settings of its build.  This package
prepares it while the old release still serves.  `deploy/rollout.py` calls steps 2 to 5, and then migrates and switches.

The flow, for source code
  1. `pack_release` (source/pack.py, on the user's computer) exports the commit, plans its build with `project/`, builds
     the front end, and writes all three into one archive.  It names the release by the commit and by a hash of
     `app.build`, `app.migrate`, `app.database`, `app.python_packages` and the front end's output.  The deploy adds a
     suffix if that name already belongs to another archive.
  2. `choose_builder` (builder.py) looks into the archive, and returns a `SourceBuilder` or an `ImageBuilder`.
  3. `SourceBuilder.build` sends the archive to each machine, and `PythonChoice` picks one Python for all of them.  The
     step `Build` (source/steps.py) then installs uv and that Python.  In a sandbox, as the application's user, it
     unpacks the archive, installs the packages into `.venv`, runs `app.build`, and compiles the modules.  Last, root
     makes the directory read-only, flushes it to disk, and marks it as built.
  4. `StaticFiles.sync_to_machines` (static/distribute.py) gives every machine the static files of the last releases.
  5. `check_release` (check/check_release.py) loads the application on each machine without serving it, and judges its
     settings.  A definite fault that the running release does not have stops the deploy.
  6. The step `Switch` (deploy/steps.py) points `current` to the directory and restarts the units, which run
     `app.command` and the workers there.
An image takes another way through steps 1 and 3: see image/.

The stored state, in /opt/flightmode-app on each machine (model/app/app_paths.py; the staging site has its own root)
  archives/NAME    the archive, from which a machine that is added later gets the release
  releases/NAME/   the built release, which the application can read but not write
  built/NAME       the marker, which is written last.  A release without one does not count as built
  uv, pythons/, cache/   shared by all builds.  A release gets copies from the cache, so no later build can change it
  static/          the static files of the last releases
  images/NAME, chunks/   the description and the layers of an image
  output.log, check.log  the output of the last build or migration, and of the last check or wheel survey

After an interruption
  Every step can be repeated.  A build that was cut off has no marker, so the next deploy deletes its directory and
  starts again.  If the machine has rebooted during a build, the cache is deleted too, because its files may be empty.
  A machine that has the marker does not build that release again.  Static files get their names only after they are
  flushed, and nginx switches to a new tree of them in one rename.  The check only reads the database.
  A rollback, a catch-up or a new conductor may lack the archive, and gets it from a machine (`fetch_archive`).

Reading order
  archive.py           the format of the archive
  builder.py           what a deploy needs of a release
  source/              packing and building from source; start with pack.py, builder.py and steps.py
  check/               the check of a built release
  static/              static files
  stored_archives.py   gets an archive back from the machines
  check_project.py     what `flightmode check` can tell from the commit alone
  image/               packing an OCI image, and loading it into podman
"""
