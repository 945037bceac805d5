"""The file that makes a run resumable: one JSON document, replaced after each step."""

from pathlib import Path

import msgspec

from tests.mutants.probes import Coverage
from tests.mutants.workspace import Verdict
from zraft.errors import ConfigError


class Progress(msgspec.Struct):
    """What is known about one state of the code, and one choice of tests."""

    digest: str
    tests: list[str]
    coverage: Coverage | None = None
    verdicts: dict[str, Verdict] = msgspec.field(default_factory=dict)

    @classmethod
    def load(cls, path: Path | None, digest: str, tests: list[str]) -> Progress:
        """Return what a file holds, if it exists. ConfigError: it belongs to another run."""
        if path is None or not path.exists():
            return cls(digest, tests)
        what, advice = f"{path} is not the progress of this run", "give another --progress file"
        try:
            progress = msgspec.json.decode(path.read_bytes(), type=cls)
        except (OSError, msgspec.DecodeError) as error:
            raise ConfigError(what, why=str(error), try_=advice) from None
        if (progress.digest, progress.tests) != (digest, tests):
            raise ConfigError(what, why="the code or the tests have changed since", try_=advice)
        return progress

    def save(self, path: Path | None) -> None:
        """Replace the file, so that an interruption leaves the old or the new one."""
        if path is None:
            return
        new = path.with_name(f"{path.name}.new")
        try:
            new.write_bytes(msgspec.json.encode(self))
            new.replace(path)
        except OSError as error:
            advice = "give another --progress file"
            raise ConfigError(f"cannot write {path}", why=error.strerror, try_=advice) from None
