"""The tutorial, the first page on Python and the guide to deploys work as they are written."""

import re

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.reader import new_reader
from tests.support.manual import python_blocks, read, section
from tests.support.ports import own_address

TUTORIAL = read("build/tutorial.md")
EVERYDAY = (
    "Connect to a cluster",
    "Put, get and delete a key",
    "List keys by prefix",
    "Compare-and-swap (CAS)",
    "What a call returns",
    "Watch keys for changes",
    "Timeouts",
    "Handle errors and exceptions",
    "Thread safety, forks and shutdown",
    "Use asyncio: async and await",
    "Embed a cluster: start nodes from Python",
)


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_the_tutorial_from_top_to_bottom():
    text = re.sub(r"127\.0\.0\.(\d+)", lambda found: own_address(int(found[1])), TUTORIAL)
    with new_reader() as reader:
        reader.follow(text)


@pytest.mark.cluster
@pytest.mark.thorough
def test_the_everyday_calls_return_what_their_comments_say():
    listings = python_blocks("".join(section("build/python.md", name) for name in EVERYDAY), 14)
    stated = r'(?m)^(\S.*)  # (True|False|None|\d+|b".*|[\[{].*)$'
    code, count = re.subn(stated, r"assert \1 == \2", "".join(listings))
    assert count >= 10, "the pattern no longer fits the page"
    with new_reader() as reader:
        (reader.directory / "everyday.py").write_text(code)
        printed = reader.type("zraft run -n 1 -- python everyday.py")
    assert re.search(r"print\(.*  # (.*)", code)[1] in printed


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_class_is_edited_rolled_back_and_given_a_version():
    headings = (
        "Edit and deploy",
        "Add, rename or remove a field or a method",
        "Roll back a deploy",
        "Zero-downtime changes: version a command",
    )
    text = "".join(section("build/deploying-code.md", heading) for heading in headings)
    before, status, after = text.rpartition("    $ zraft cluster status\n")
    with new_reader() as reader:
        try:
            printed = reader.follow(before)
            wait_until(
                "the leader raises the version",
                lambda: "has version 2" in reader.type("zraft cluster status") or None,
                timeout_ms=60_000,
            )
            printed += reader.follow(status + after)
        finally:
            reader.type("zraft cluster down")
    balances = re.findall(r"(?m)^    (\d+)$", text)  # `follow` accepts any number
    assert len(balances) == 4
    assert re.findall(r"(?m)^\d+$", printed) == balances
