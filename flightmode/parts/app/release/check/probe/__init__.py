"""The program that loads a built release on its machine, and prints facts about it.

`deploy` sends this folder as one zip file, and the application's own Python runs it.  So it must run on Python 3.8,
import its own modules relatively, and need only the standard library.

  main.py             starts a child in the server's place, by the script that server_command.py derives
  entrypoint.py       whether an image's ENTRYPOINT is run, or only followed like a start script
  start_files.py      what a start may change that the probe can't follow
  ask_application.py  in the child: loads the application (load_application.py, read_settings.py), then asks
  ask_*.py            the questions, which share a `LoadedProcess` (loaded_process.py)
  facts.py            the request and the answer
"""
