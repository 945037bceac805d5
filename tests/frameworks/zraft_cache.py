"""Django's tests of a cache backend, and of sessions in a cache, on `zraft.django.Cache`."""

from importlib import import_module

from django.apps import apps
from django.conf import settings
from django.core.cache import caches
from django.test import TestCase, override_settings

from zraft.django import Cache

# runtests.py installs only the apps that its labels name, and these two have models.
settings.INSTALLED_APPS += sorted({"cache", "sessions_tests"} - set(settings.INSTALLED_APPS))
apps.set_installed_apps(settings.INSTALLED_APPS)
cache_tests = import_module("cache.tests")
session_tests = import_module("sessions_tests.tests")

# The budget is in bytes, so the tests of MAX_ENTRIES skip themselves, as with Redis.
CACHES = cache_tests.caches_setting_for_tests(
    BACKEND="zraft.django.Cache", exclude={"cull", "zero_cull"}
)


@override_settings(CACHES=CACHES)
class CacheTests(cache_tests.BaseCacheTests, TestCase):
    def test_the_backend_is_ours(self):
        assert isinstance(caches["default"], Cache)


@override_settings(CACHES=CACHES)
class CacheSessionTests(session_tests.CacheSessionTests):
    pass


@override_settings(CACHES=CACHES)
class CacheDBSessionTests(session_tests.CacheDBSessionTests):
    pass
