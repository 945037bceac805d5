"""The marker `needs`: the one way to skip a test, and never in CI."""

from collections.abc import Iterator

import pytest

from tests.support import needs


@pytest.fixture(autouse=True)
def empty_path(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Hide all programs."""
    monkeypatch.setenv("PATH", "")
    needs.is_missing.cache_clear()
    yield
    needs.is_missing.cache_clear()


@pytest.mark.parametrize("name", needs.NEEDS)
def test_missing_need_skips_with_what_to_install(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a developer's machine the summary says what is missing and how to get it."""
    monkeypatch.delenv("CI", raising=False)
    need = needs.NEEDS[name]._replace(is_here=lambda: False)
    monkeypatch.setitem(needs.NEEDS, name, need)
    with pytest.raises(
        pytest.skip.Exception,
        match=f"needs {name}: (apt install|micromamba install|sysctl|git|use) ",
    ):
        needs.skip_or_fail([name])


def test_missing_need_fails_in_ci(monkeypatch: pytest.MonkeyPatch) -> None:
    """CI runs everything, or says so."""
    monkeypatch.setenv("CI", "true")
    with pytest.raises(pytest.fail.Exception, match="needs chromium"):
        needs.skip_or_fail(["chromium"])


def test_met_need_runs_the_test(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is here costs nothing."""
    monkeypatch.setitem(needs.NEEDS, "python", needs.Need(lambda: True, "apt install python3"))
    needs.skip_or_fail(["python"])
