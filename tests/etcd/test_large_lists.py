"""Lists that are larger than a real gateway's memory budget."""

import base64
import json
from http.client import IncompleteRead

import pytest

from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.json_client import b64, opened
from zraft.config import KIB
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

VALUES = [bytes([number]) * 1_400_000 for number in range(13)]
IN_JSON = {"key": b64("k"), "range_end": b64("l")}


def values_in_json(response):
    return [base64.b64decode(item["value"]) for item in json.load(response)["kvs"]]


def test_what_the_smallest_budget_can_write_it_can_list_although_a_reader_stalls():
    with etcd_cluster(settings={"etcd": {"memory_bytes": KIB}}) as (_, urls):
        url = urls["n1"]
        with GrpcClient(url) as client:
            for number, value in enumerate(VALUES):
                client.call(pb.PutRequest(key=b"k%02d" % number, value=value))
            with opened(url, "/v3/kv/range", IN_JSON) as stalled:  # it has the turn
                found = client.call(pb.RangeRequest(key=b"k", range_end=b"l"))
                assert [item.value for item in found.kvs] == VALUES
                with pytest.raises((IncompleteRead, ConnectionResetError)):
                    stalled.read()
        with opened(url, "/v3/kv/range", IN_JSON) as response:
            assert values_in_json(response) == VALUES
