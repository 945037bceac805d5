"""What `configs/observe` says to Prometheus and Grafana: right words about numbers that exist."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace
from prometheus_client import CollectorRegistry, generate_latest

from tests.unit.web.test_web import host
from zraft.protocol.supervisor import GatewayRow
from zraft.web.metrics import HostCollector
from zraft.web.queues import QueueCollector

ROOT = Path(__file__).parents[3]
ALERTS = ROOT / "configs/observe/alerts.yaml"
GUIDE = ROOT / "docs/operate/monitoring.md"
DASHBOARD = ROOT / "configs/observe/dashboard.json"


def queries() -> Iterator[str]:
    """Yield the queries of all panels, as Grafana would send them."""
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        for target in panel["targets"]:
            yield target["expr"].replace("$__rate_interval", "1m").replace("$cluster", "c")


@pytest.fixture
def exported() -> set[str]:
    """Return the names of all metrics."""
    sample, registry = host(None), CollectorRegistry()
    gateway = GatewayRow(url="http://127.0.0.1:2379", state="running")
    sample.rows["n1"] = replace(sample.rows["n1"], etcd=gateway)
    registry.register(HostCollector(sample))
    registry.register(QueueCollector("c", [], backlogs={}))
    return set(re.findall(r"^# HELP (\w+)", generate_latest(registry).decode(), re.MULTILINE))


def test_the_guide_explains_every_metric(exported: set[str]) -> None:
    """And none that does not exist."""
    rows = re.findall(r"^\| (`zraft_.*?) \| ", GUIDE.read_text(), re.MULTILINE)
    assert {name for row in rows for name in re.findall(r"`(\w+)", row)} == exported


def test_dashboard_and_alerts_use_metrics_that_exist(exported: set[str]) -> None:
    """A metric that was renamed leaves an empty panel, or an alert that never fires."""
    texts = [ALERTS.read_text(), *queries()]
    used = {name for text in texts for name in re.findall(r"\bzraft_\w+", text)}
    assert {name.removesuffix("_bucket") for name in used} - exported == set()


@pytest.mark.needs("promtool")
def test_queries_of_the_dashboard_are_valid(tmp_path: Path) -> None:
    """Prometheus checks them as if they were rules."""
    rules = [{"record": f"panel:{n}", "expr": query} for n, query in enumerate(queries())]
    path = tmp_path / "rules.json"  # which is YAML, too
    path.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", path)


@pytest.mark.thorough
@pytest.mark.needs("promtool")
def test_alerts_fire_when_they_should() -> None:
    """The cases are in tests/observe/alerts.yaml."""
    promtool("check", "rules", ALERTS)
    promtool("test", "rules", ROOT / "tests/observe/alerts.yaml")


def promtool(*words: str | Path) -> None:
    """Run Prometheus' own tool, which must not complain."""
    done = subprocess.run(["promtool", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
