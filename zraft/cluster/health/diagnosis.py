"""What is wrong and what to try, kept apart until a view prints them."""

from typing import NamedTuple

from zraft.advice import Text


class Diagnosis(NamedTuple):
    """A sentence, and its advice."""

    text: str
    advice: Text
