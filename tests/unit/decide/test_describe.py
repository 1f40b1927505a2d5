"""Every action has a description in words."""

import json
from dataclasses import astuple
from typing import Any, get_args

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from flightmode.decide.describe_actions import describe_action
from flightmode.model.cluster.action import Action
from flightmode.model.wal.lsn import Lsn

st.register_type_strategy(Lsn, st.integers(0, 2**64 - 1).map(Lsn))


@pytest.mark.parametrize("verb", get_args(Action), ids=lambda verb: verb.__name__)
@settings(max_examples=10)
@given(data=st.data())
def test_every_verb_is_a_sentence(verb: type, data: st.DataObject) -> None:
    action: Any = data.draw(st.from_type(verb))
    # Hypothesis also draws the strings of our source code, and some contain a verb's name.
    assume(verb.__name__ not in json.dumps(astuple(action), default=str))
    sentence = describe_action(action)
    assert len(sentence) > 5
    assert verb.__name__ not in sentence
