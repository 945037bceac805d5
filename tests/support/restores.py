"""Restores and recoveries without processes, and without the command line."""

from contextlib import contextmanager
from types import SimpleNamespace

from zraft.cluster.control import Cluster
from zraft.topology.paths import ClusterFile, cluster_dir, render_cluster_file


class RecordingReporter:
    """A `Reporter` that keeps what it is told, and checks how steps are used."""

    def __init__(self):
        self.warnings, self.steps = [], []
        self._is_working = False

    @contextmanager
    def working(self, text):
        assert not self._is_working, "the terminal has one line for progress"
        self._is_working = True
        try:
            yield
        finally:
            self._is_working = False

    def progress(self, text):
        assert self._is_working, f"the terminal would not show: {text}"
        self.steps.append(text)

    def warning(self, text):
        self.warnings.append(text)


def record_starts(monkeypatch):
    """Let `Cluster.up` write only a cluster file. Return the list that collects its specs."""
    specs = []

    def up(spec, environ, _progress):
        specs.append(spec)
        link = cluster_dir(spec.name, environ)
        link.mkdir(parents=True, exist_ok=True)
        file = ClusterFile(1, spec.name, "0" * 16, "ipc", "/run", 0, False, settings=spec.settings)
        (link / "cluster.toml").write_text(render_cluster_file(file))
        return SimpleNamespace(
            name=spec.name,
            directory=str(link),
            nodes=[],
            leader="n1",
            term=1,
            elapsed_ms=1,
            warnings=[],
        )

    monkeypatch.setattr(Cluster, "up", up)
    return specs
