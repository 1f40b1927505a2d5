"""The user's project: what the files of one git commit say about how to build and run it.

This package runs none of the project's code, contacts no machine, and stores nothing on one.  It reads the commit and
never the working tree, so `init`, `check` and `deploy` see the same files.  The text of a program does not tell what
its settings evaluate to, so settings are only guessed here.  `release/check/` judges them in the built release.

Planning a build (`deploy` and `check`, through release/source/pack.py)
  1. `export_commit` runs `git archive`, and returns an `ExportedCommit`.  Its methods refuse a commit that would arrive
     incomplete, or that contains the cluster's secrets.  Its `ProjectFiles` are the input of everything else here.
  2. `plan_build` returns a `BuildPlan`.  It finds the lock or the requirements file (`find_package_list`) and the
     allowed Pythons (`choose_python`), and refuses a lock that is older than its source (`refuse_stale_lock`).
  3. If several Pythons are allowed and none is in use yet, a machine asks uv which packages have wheels, and
     `WheelSurvey.rank_minors` orders the Pythons by that answer.
  4. If the build or the migration fails, `explain_build` or `explain_migration` finds the cause in the output.

Drafting [app] (`init --app`; `check` repeats step 2 for its warnings)
  1. `choose_dockerfile` decides between an image and a build from source.
  2. `describe_project` or `describe_image` passes a `ProjectDescription` to each reader in draft/, which adds
     settings, guesses and warnings to it.
  3. `describe_site` turns that draft into tables of flightmode.toml and into secrets/app.env.

The stored state
  The `BuildPlan` is stored in each release's archive, and is sent to the machines in the step `Build`.  Other versions
  of Flightmode read it, so its fields are a stored format.  `init` writes secrets/app.env and the proxy's key only if
  they don't exist.  Nothing else is written, so an interrupted command leaves nothing to repair here.

Reading order
  git_commit.py              the export of a commit
  rules/committed_files.py   `ProjectFiles`
  rules/build_plan.py        the plan; rules/__init__.py lists the rules that it uses
  init_options.py            `init --app`, from the options to the written tables
  draft/describe_project.py  the order of the readers; draft/__init__.py lists them
"""
