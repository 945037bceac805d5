"""Argument types, output and error handling shared by the benchmark commands."""

import argparse
import sys
from collections.abc import Callable

from zraft.errors import ZraftError

EXIT_CHECK_FAILED = 8
EXIT_INTERRUPTED = 130


def positive(text: str) -> float:
    """Return a number above zero."""
    if not 0 < float(text) < float("inf"):
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return float(text)


def natural(text: str) -> int:
    """Return a whole number above zero."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return int(text)


def tell(line: str) -> None:
    """Write a line of progress."""
    sys.stderr.write(line + "\n")
    sys.stderr.flush()


def write(line: str) -> None:
    """Write a line of the result."""
    sys.stdout.write(line + "\n")


def run(command: Callable[[], int]) -> int:
    """Return the exit code of `command`; print failures in the format of zraft's CLI."""
    try:
        return command()
    except KeyboardInterrupt:
        tell("interrupted: everything that was started is stopped, every file is removed")
        return EXIT_INTERRUPTED
    except ZraftError as error:
        tell(f"error[{error.code}]: {error.what}")
        if error.why:
            tell(f"  why: {error.why}")
        for line in error.try_:
            tell(f"  try: {line}")
        return error.exit_code
