"""The file that a learner begins with."""

import re

from zraft.lab.judge.faults import TEXTS

NAME = "node"
FILE = f"{NAME}.py"


def template(language: str) -> str:
    """Return the file. In its source, each comment starts with the name of its language."""
    text = (TEXTS / "node.txt").read_text(encoding="utf-8")
    text = re.sub(rf"(?m)^( *)#{language}\b", r"\1#", text)
    return re.sub(r"(?m)^ *#(en|zh)\b.*\n", "", text)
