"""The reference sorts the API into the everyday part and the low level, and loses nothing."""

import re

import pytest

import zraft
from scripts.website import ROOT, api


@pytest.mark.parametrize("kind", [zraft.Client, zraft.AsyncClient])
def test_every_member_of_a_client_has_one_level(kind):
    hidden = "|".join(re.findall(r'- "!(.*)"', (ROOT / "mkdocs.yml").read_text("utf-8")))
    client = kind("unused", lazy=True)
    for value in client, client.kv:
        listed = " ".join(api.MEMBERS[f"zraft.{type(value).__name__}"]).split()
        assert sorted(listed) == [name for name in dir(value) if not re.match(hidden, name)]


def test_the_low_level_follows_the_everyday_api():
    parts = api.pages()["api/store.md"].split("## Low level")
    everyday, low_level = ({*re.findall(r"\w+", part)} for part in parts)
    assert {"cas", "watch", "KeyValue"} <= everyday - low_level
    assert {"compare_and_set", "changes", "CasResult"} <= low_level - everyday
