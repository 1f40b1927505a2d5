"""Drafts [app] from the files of a commit.  Pure.

describe_project.py calls the readers in order, and each adds to one `ProjectDescription` (description.py).  A command
that the project declares wins over one that is derived from its framework.

  Declared commands   procfile.py, platform_files.py; compose_files.py and compose_syntax.py read Compose files
  Accounting          declarations.py carries over what is declared, or names it as left out.  It uses
                      production_compose.py, declared_processes.py, declared_variables.py and value_kinds.py
  Frameworks          django.py with django_paths.py, and flask_fastapi.py; python_modules.py parses the code for them
  Other needs         workers.py, extra_packages.py, frontend.py
  Variables           env_variables.py finds them; service_url_variables.py and production_env_overrides.py set them
  Images              choose_dockerfile.py, declared_images.py, image_commands.py, image_framework.py
  Warnings            ignored_build_steps.py and uninstalled_lists.py name what a build from source leaves out
"""
