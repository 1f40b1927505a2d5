"""What the files of a commit say about its build.  Pure.

committed_files.py         the files of a commit, and their parsers for text, TOML and JSON
build_plan.py              `plan_build`, which combines the next seven
choose_dependency_file.py  which file lists the packages
requirements.py, lock_files.py, uv_workspace.py   the formats of those files
python_version.py          which Pythons the project allows
stale_locks.py, stale_uv_lock.py   whether a lock matches what the project asks for
python_ranking.py          which of the allowed Pythons suits the packages best
build_failures.py          the cause of a failed build or migration
dockerfile.py, image_files.py, yaml_documents.py   Dockerfiles and YAML, for the draft and its warnings
"""
