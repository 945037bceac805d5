from tests.support.durable_logs import close_replicas  # noqa: F401
