"""The runbook's recipe for settings."""

import pytest

from tests.runbook.harness import recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_a_setting_changes_host_by_host_and_the_others_stay() -> None:
    with three_hosts("--no-faults") as site:
        site.a.sh("zraft kv put hello world")
        said = site.run(recipe("Change a setting without downtime"))
        changes = [line for text in said for line in text.splitlines() if "changed" in line]
        assert changes == ["changed store.max_bytes: 2147483648 → 4294967296"] * 3
        assert "store.max_bytes differs: 4294967296 on n1 · 2147483648 on n2" in said[2]
        assert site.c.json("cluster", "status")["settings"] == {"differ": []}
        settings = site.c.json("config", "show")["settings"]
        assert settings["timing"]["election_min_ms"] == 500
        assert settings["testing"]["faults"] == "refused"
        assert site.c.sh("zraft kv get hello") == "world\n"
