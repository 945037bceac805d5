"""A test runs each recipe for operators, on whichever page it stands.

tests/runbook/harness.py says how to write one.
"""

import re
from pathlib import Path

from tests.support import manual

TESTS = Path(__file__).parents[1]
ON_A_HOST = r"(?m)^ {4,}[a-z]\$ "
ANY_COMMAND = r"(?m)^ {4,}[a-z]?[$#] "
ONLY_RECIPES = {"runbook", "backups", "upgrading"}
"""Every command of these pages is a recipe. Elsewhere, only one with a host's prompt is."""
PLATFORMS = {"compose", "helm", "kustomize", "systemd"}
NOT_RUN = {
    "Use DNS host names instead of IP addresses": "needs a name server",
    "Run behind NAT: advertise one address, bind another": "needs a router",
    "Run your class with systemd": "needs root and systemd",
    "Deploy with systemd": "needs root and systemd",
    "Install and deploy with Ansible": "needs root and systemd",
}


def recipes_of(page):
    command = ANY_COMMAND if page in ONLY_RECIPES | PLATFORMS else ON_A_HOST
    parts = re.split(r"(?m)^#+ (.*)", manual.read(f"operate/{page}.md"))
    sections = zip(parts[1::2], parts[2::2], strict=True)
    return {heading for heading, text in sections if re.search(command, text)}


def headings_run_by(folder):
    source = "".join(path.read_text("utf-8") for path in (TESTS / folder).glob("*.py"))
    return set(re.findall(r'(?:recipe\(\s*|first_start = |release = )"(.*?)"', source))


def test_each_recipe_has_a_test():
    untested = set()
    for path in manual.DOCS.glob("operate/*.md"):
        folder = "deploy" if path.stem in PLATFORMS else "runbook"
        untested |= recipes_of(path.stem) - headings_run_by(folder)
    assert len(recipes_of("runbook")) > 10, "the pattern no longer fits the page"
    assert untested == NOT_RUN.keys()
