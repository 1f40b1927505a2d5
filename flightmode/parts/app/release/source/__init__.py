"""A release that each machine builds from source.

On the user's computer   pack.py makes the archive, with the front end that frontend.py builds.
In the deploy            builder.py sends it.  choose_python.py picks the Python, and repeats a failed build with
                         compilers or with another Python if that can help.
Rendered for a machine   steps.py has the steps, install_scripts.py the commands for uv, Python and the packages, and
                         build_command_wrapper.py the shell for `app.build`.  The .sh files are their templates.
Run on a machine         wheel_survey.py and reuse_bytecode.py, with Debian's Python.
"""
