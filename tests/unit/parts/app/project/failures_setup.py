"""The setup that `test_failures.py` shares with other tests."""

TOO_OLD = """error: No solution found when resolving dependencies
  cause: Because the current Python version (3.11.2) does not satisfy
         Python>=3.12 and django==6.1 depends on Python>=3.12, we can conclude that"""
