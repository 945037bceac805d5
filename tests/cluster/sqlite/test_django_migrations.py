"""Each kind of migration ends as with Django's editor on a file, but reads and copies less."""

import json
import subprocess
import sys

import pytest

from tests.cluster.sqlite import migrated

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_migrations_end_as_on_a_file_and_cost_what_they_touch(name, tmp_path):
    command = [sys.executable, "-B", "-P", migrated.__file__, name]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=300)
    results = json.loads((tmp_path / "results.json").read_text())
    wrong = {}
    for title, case in migrated.CASES.items():
        on_file, ours = results[title]
        expected = {
            "error": case.error,
            "contents": on_file["contents"],
            "checked": case.checked,
            "copies": case.copies,
            # Without a transaction, the editor is Django's, which leaves the keys off.
            "is_clean": case.atomic,
        }
        assert on_file["error"] == case.error, title
        if ours != expected:
            wrong[title] = {key: value for key, value in ours.items() if value != expected[key]}
    assert wrong == {}
