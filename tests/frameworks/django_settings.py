"""The settings with which `scripts/long frameworks` runs Django's own tests."""

import django

# Without a NAME in TEST, the tests would run in memory.
DATABASES = {
    alias: {"ENGINE": "zraft.sqlite.django", "NAME": alias, "TEST": {"NAME": f"test_{alias}"}}
    for alias in ("default", "other")
}
TEST_RUNNER = "django_runner.Runner"

# Django's tests expect these.
SECRET_KEY = "django_tests_secret_key"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
USE_TZ = False
if django.VERSION < (6,):
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
