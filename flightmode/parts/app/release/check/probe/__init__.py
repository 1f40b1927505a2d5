"""The program that loads a built release on its machine, and prints facts about it.

`deploy` sends this folder as one zip file, and the application's own Python runs it.  So it must run on Python 3.8,
import its own modules relatively, and need only the standard library.
"""
