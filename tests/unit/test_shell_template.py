"""Checks with a real `sh` that the values of a template arrive as they are."""

import os
import subprocess
from pathlib import Path
from string.templatelib import Template

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flightmode.shell_template import sh

# No generated text names a program, so a fault in the quoting can't run one.
WORDS = st.text(" \t\n\r'\"\\$`(){}[]*?~#!;&|=%-,:é\u2028\udcff7", max_size=12)


def read_words(command: str) -> list[str]:
    """Run a command that ends each word with a zero byte."""
    output = subprocess.run(["sh", "-c", command], capture_output=True, check=True, timeout=30).stdout
    return os.fsdecode(output).split("\0")[:-1]


@settings(max_examples=50, deadline=None)
@given(WORDS, st.lists(WORDS, max_size=4))
def test_each_value_reaches_the_program_unchanged(word: str, words: list[str]) -> None:
    option = t"--name={word}"
    command = sh(t"kept={word}; printf '%s\\0' {word} {words} {option} {word}/{word} \"$kept\"")
    expected = [word, *words, f"--name={word}", f"{word}/{word}", word]
    assert read_words(command) == expected
    assert read_words(sh(t"sh -c {command}")) == expected


def test_paths_and_numbers_are_words() -> None:
    assert sh(t"chmod {0o640:04o} {Path('/a b')} {(1, Path('/c'), '')} {2.6:.0f}") == "chmod 0640 '/a b' 1 /c '' 3"


def test_raw_code_is_run() -> None:
    code = "printf '%s\\0' $((1 + 2))"
    assert read_words(sh(t"{code:raw} {code}")) == ["3", code]


@pytest.mark.parametrize(
    "template",
    [
        t"rm {None}",
        t"rm {True}",
        t"rm {b'a'}",
        t"rm { ({'a'}) }",
        t"rm {iter(['a'])}",
        t"rm {['a', None]}",
        t"rm {[['a']]}",
        t"rm {'a'!r}",
        t"rm {'a':>9}",
        t"rm {None:raw}",
        t"rm {['a']:raw}",
        t"rm {1:raw}",
    ],
)
def test_a_value_that_is_no_word_is_refused(template: Template) -> None:
    with pytest.raises(TypeError, match="a shell command"):
        sh(template)


def test_a_string_in_place_of_the_template_is_refused() -> None:
    with pytest.raises(TypeError, match="needs a template string"):
        sh("rm a b")  # type: ignore[arg-type]
