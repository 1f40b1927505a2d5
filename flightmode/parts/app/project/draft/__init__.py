"""Guesses the settings of [app] from a project's files.  It never imports or runs their code."""
