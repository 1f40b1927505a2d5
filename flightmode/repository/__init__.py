"""The backup repository, which pgBackRest manages."""
