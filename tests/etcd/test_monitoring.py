"""/metrics and grpc.health.v1 at a gateway's port."""

import json
import re
import subprocess
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.cluster.harness import wait_until
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.etcd.json_client import get, post
from zraft.etcd.routes.metrics import CODE_NAMES, render
from zraft.etcd.rpc.messages import ServingStatus, pb

pytestmark = pytest.mark.cluster

GUIDE = Path(__file__).parents[2] / "docs/operate/etcd.md"
QUOTA_BYTES = 1 << 20
NO_LEADER = "min(etcd_server_has_leader) < bool 1"
FULL = "sum(etcd_mvcc_db_total_size_in_bytes >= bool 0.95 * etcd_server_quota_backend_bytes)"


@pytest.fixture(scope="module")
def shared():
    """Two nodes, so that one without the other has no leader."""
    with etcd_cluster(2, settings={"store": {"max_bytes": QUOTA_BYTES}}) as (live, urls):
        yield live, urls["n1"]


@pytest.fixture
def live(shared):
    yield shared[0]
    shared[0].cluster.close()


@pytest.fixture
def url(shared, live):
    return shared[1]


def scrape(url):
    status, text = get(url, "/metrics")
    assert status == 200
    return text


def total(text, name, **labels):
    samples = [one for family in text_string_to_metric_families(text) for one in family.samples]
    found = [one for one in samples if one.name == name and labels.items() <= one.labels.items()]
    return sum(one.value for one in found) if found else None


def scrape_until(url, value, name, **labels):
    def check():
        return text if total(text := scrape(url), name, **labels) == value else None

    return wait_until(f"{name} is {value}", check, timeout_ms=60_000)


def check_with_prometheus(directory, text, expected):
    """Let promtool read a scrape, and evaluate expressions on it."""
    subprocess.run(["promtool", "check", "metrics"], input=text, text=True, check=True)
    samples = (line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("etcd_"))
    test = {
        "interval": "1m",
        "input_series": [{"series": series, "values": value} for series, value in samples],
        "promql_expr_test": [
            {"expr": expression, "exp_samples": [{"labels": "{}", "value": value}]}
            for expression, value in expected.items()
        ],
    }
    (directory / "test.json").write_text(json.dumps({"tests": [test]}))
    subprocess.run(["promtool", "test", "rules", directory / "test.json"], check=True)


def health(client, service=""):
    return client.call(pb.HealthCheckRequest(service=service)).status


def watch_health(client, service):
    stream = client.open("/grpc.health.v1.Health/Watch", pb.HealthCheckResponse)
    stream.send(pb.HealthCheckRequest(service=service), is_last=True)
    return stream


@pytest.mark.slow
def test_calls_are_counted_by_method_and_outcome(url):
    with GrpcClient(url) as client:
        client.call(pb.DefragmentRequest())
        assert post(url, "maintenance/defragment")[0] == 200
        with pytest.raises(StatusError):
            client.call(pb.DeleteRangeRequest())
        with pytest.raises(StatusError):
            client.open("/made.Up/Invented", None).receive()
        watch = client.watch()
        watch.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")))
        assert watch.receive().created
        text = scrape(url)
    defragment = {"grpc_service": "etcdserverpb.Maintenance", "grpc_method": "Defragment"}
    handled, watches = "grpc_server_handled_total", {"grpc_service": "etcdserverpb.Watch"}
    assert total(text, "grpc_server_started_total", grpc_type="unary", **defragment) == 2
    assert total(text, handled, grpc_code="OK", **defragment) == 2
    assert total(text, handled, grpc_code="Unavailable", **defragment) == 0
    assert total(text, "grpc_server_handling_seconds_bucket", le="+Inf", **defragment) == 2
    assert total(text, "grpc_server_handling_seconds_count", grpc_method="Lock") is None
    assert total(text, handled, grpc_code="InvalidArgument", grpc_method="DeleteRange") == 1
    assert total(text, "grpc_server_started_total", grpc_type="bidi_stream", **watches) == 1
    assert total(text, handled, **watches) == 0
    assert "Invented" not in text
    text = scrape_until(url, 1, handled, **watches)
    assert total(text, handled, grpc_code="Canceled", **watches) == 1  # which is no failure


def test_codes_have_the_names_by_which_alerts_select_them():
    names = [CODE_NAMES[code] for code in (4, 8, 9, 13, 14)]
    assert (
        names
        == "DeadlineExceeded ResourceExhausted FailedPrecondition Internal Unavailable".split()
    )


@pytest.mark.slow
def test_the_guide_lists_every_metric(url):
    documented = re.findall(
        r"`((?:etcd|grpc_server)_\w+)`", GUIDE.read_text().split("## Metrics")[1]
    )
    assert {*re.findall(r"# TYPE (\w+)", scrape(url))} == {*documented}


@pytest.mark.slow
def test_what_is_not_known_is_left_out(live):
    unlimited = msgspec.structs.replace(live.status("n1"), store_max_bytes=0)
    assert total(render(unlimited, []), "etcd_server_quota_backend_bytes") is None
    assert total(render(None, []), "etcd_server_has_leader") == 0
    assert total(render(None, []), "etcd_mvcc_db_total_size_in_bytes") is None


@pytest.mark.slow
@pytest.mark.needs("promtool")
def test_prometheus_sees_a_full_store_and_a_lost_leader(live, url, tmp_path):
    def fill():
        with GrpcClient(url) as client:
            with suppress(StatusError):  # it is full already, or the leader changes
                client.call(pb.PutRequest(key=b"large", value=bytes(QUOTA_BYTES)))
            return client.call(pb.AlarmRequest()).alarms or None

    text = scrape_until(url, 1, "etcd_server_has_leader")
    check_with_prometheus(tmp_path, text, {NO_LEADER: 0, FULL: 0})
    wait_until("n1 is full", fill, timeout_ms=60_000)
    live.cluster.act("pause", ["n2"])
    try:
        text = scrape_until(url, 0, "etcd_server_has_leader")
    finally:
        live.cluster.act("resume", ["n2"])
    check_with_prometheus(tmp_path, text, {NO_LEADER: 1, FULL: 1})


@pytest.mark.thorough
def test_without_a_leader_the_server_serves_but_is_not_ready(live, url):
    def receive_until(stream, status):
        while stream.receive().status != status:
            pass

    with GrpcClient(url) as client:
        readiness = watch_health(client, "readiness")
        receive_until(readiness, ServingStatus.SERVING)
        live.cluster.act("pause", ["n2"])
        try:
            receive_until(readiness, ServingStatus.NOT_SERVING)
            assert health(client) == health(client, "liveness") == ServingStatus.SERVING
        finally:
            live.cluster.act("resume", ["n2"])
        receive_until(readiness, ServingStatus.SERVING)


@pytest.mark.slow
def test_an_unknown_service_is_reported_as_the_protocol_prescribes(url):
    with GrpcClient(url) as client:
        with pytest.raises(StatusError, match="5, 'unknown service"):
            health(client, "other")
        assert watch_health(client, "other").receive().status == 3
        assert pb.HealthCheckResponse(status=health(client)).SerializeToString() == b"\x08\x01"
