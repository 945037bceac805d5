from tests.support.sqlite_bench import site  # noqa: F401
