"""The memory of Python's objects, to compare it with what a limit counts."""

import tracemalloc
from contextlib import contextmanager


@contextmanager
def traced_memory():
    """Yield a function that returns the bytes which were allocated in the block, and not freed."""
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
