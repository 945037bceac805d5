"""The settings of `zraft.django.Cache`."""

import re

import pytest
from django.core.exceptions import ImproperlyConfigured

from zraft.django import Cache


@pytest.mark.parametrize(
    ("location", "options", "said"),
    [
        ("redis://:secret@127.0.0.1:6379/1", {}, "is a name, and no address"),
        (["a", "b"], {}, "is a name, and no address"),
        ("", {"MAX_ENTRIES": 9}, "remove ['MAX_ENTRIES']"),
        ("", {"MAX_BYTES": "32 MiB"}, "must be an integer"),
        ("", {"MAX_BYTES": 1000}, "1048576 or more"),
    ],
)
def test_settings_of_another_backend_are_refused(location, options, said):
    with pytest.raises(ImproperlyConfigured, match=re.escape(said)) as raised:
        Cache(location, {"OPTIONS": options})
    assert "secret" not in str(raised.value)
