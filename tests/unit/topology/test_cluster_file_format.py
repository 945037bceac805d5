"""`cluster.toml` says a format that fits its keys, and keys of a newer version are not a bug."""

from pathlib import Path

import msgspec
import pytest

from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.config import (
    Config,
    Etcd,
    Replication,
    to_jsonable,
    to_recorded,
)
from zraft.errors import ConfigError, ForeignDataError, StorageError
from zraft.inputs.settings import FORMATS, key_format
from zraft.node.setup import raft_settings
from zraft.topology.paths import (
    FORMAT,
    ClusterFile,
    FormerMember,
    MemberRecord,
    read_cluster_file,
    render_cluster_file,
)

KEYS_OF_FORMAT = {
    1: """
        format name cluster_id transport socket_dir base_port ephemeral members settings
        restored_from former host key http birth listen elsewhere numbers members.name
        members.member_id members.new members.joined members.position former.name former.member_id
        former.joined former.position former.how former.data former.moved former.wall_ms
        timing.election_min_ms timing.election_max_ms timing.heartbeat_ms timing.pre_vote
        timing.check_quorum timing.disconnect_hint timing.stall_grace
        replication.max_inflight_messages replication.max_inflight_bytes replication.max_batch_bytes
        storage.segment_bytes storage.prealloc_bytes snapshot.min_log_bytes snapshot.size_percent
        snapshot.slice_ms snapshot.trailing_entries snapshot.trailing_bytes snapshot.held_bytes
        snapshot.chunk_bytes snapshot.window_chunks snapshot.max_bytes_per_s sessions.ttl_ms
        sessions.max_sessions sessions.max_bytes store.history_revisions store.history_ms
        store.history_bytes store.max_bytes reads.lease reads.clock_drift_percent
        limits.max_waiting_requests limits.max_parked_requests limits.max_session_requests
        limits.max_uncommitted_bytes limits.max_request_bytes limits.max_key_bytes
        limits.apply_slice_ms limits.apply_batch_entries limits.apply_batch_bytes machine.name
        machine.directory logging.trace logging.trace_events_per_s logging.rotate_bytes
        logging.rotate_files supervisor.restart supervisor.backoff_min_ms supervisor.backoff_max_ms
        supervisor.crash_limit supervisor.crash_window_s supervisor.healthy_after_s
        supervisor.start_timeout_s supervisor.stop_timeout_s testing.faults
    """,
    2: """
        etcd.listen etcd.cert etcd.key etcd.ca etcd.message_bytes
        etcd.json_bytes etcd.header_bytes etcd.handshake_ms etcd.connections etcd.streams
        etcd.watches etcd.memory_bytes etcd.resets_per_s etcd.failed_logins_per_s
        replication.thrifty
    """,
    3: "store.max_txn_operations etcd.insecure machine.objects",
    4: "restored_revision restored_secret",
    5: "metrics.queues",
}
"""The released formats. tests/releases compares them with the last release."""
CLUSTER = ClusterFile(FORMAT, "c", "0" * 16, "ipc", "/run", 0, False)


def test_a_new_key_needs_a_new_format():
    """If this fails, give the key a row in `FORMATS`, with a number that is not released."""
    sections = {
        "": ClusterFile.__struct_fields__,
        "members.": MemberRecord.__struct_fields__,
        "former.": FormerMember.__struct_fields__,
        **{f"{section}.": values for section, values in to_jsonable(Config()).items()},
    }
    formats = {
        prefix + key: key_format(prefix[:-1], key) if prefix else FORMATS.get(key, 1)
        for prefix, names in sections.items()
        for key in names
    }
    released = {key: number for number, added in KEYS_OF_FORMAT.items() for key in added.split()}
    assert {key: number for key, number in formats.items() if number in KEYS_OF_FORMAT} == released


def test_the_protocol_page_has_the_table_of_formats():
    page = (Path(__file__).parents[3] / "docs/internals/protocol.md").read_text()
    rows = page.partition("| format of `cluster.toml` |")[2].partition("\n\n")[0].splitlines()
    for key, number in FORMATS.items():
        assert any(row.startswith(f"| {number} |") and key in row for row in rows), key


@pytest.mark.parametrize(
    ("etcd", "number"), [(Etcd(), 1), (Etcd(listen="127.0.0.1:2379"), 2), (Etcd(insecure=True), 3)]
)
def test_only_a_cluster_with_etcd_settings_has_their_format(tmp_path, etcd, number):
    cluster = msgspec.structs.replace(CLUSTER, settings=to_recorded(Config(etcd=etcd)))
    (tmp_path / "cluster.toml").write_text(render_cluster_file(cluster))
    read = read_cluster_file(tmp_path)
    assert (read.format, "etcd" in read.settings) == (number, number > 1)
    assert recorded_config(read).etcd == etcd


@pytest.mark.parametrize(("thrifty", "number"), [(True, 1), (False, 2)])
def test_only_a_cluster_that_is_not_thrifty_records_that(tmp_path, thrifty, number):
    config = Config(replication=Replication(thrifty=thrifty))
    cluster = msgspec.structs.replace(CLUSTER, settings=to_recorded(config))
    (tmp_path / "cluster.toml").write_text(render_cluster_file(cluster))
    read = read_cluster_file(tmp_path)
    assert (read.format, "thrifty" in read.settings["replication"]) == (number, not thrifty)
    assert raft_settings(recorded_config(read), "ipc").thrifty is thrifty


def test_older_versions_do_not_continue_a_restore_that_they_would_do_differently(tmp_path):
    assert "restored_revision" not in render_cluster_file(CLUSTER)
    cluster = msgspec.structs.replace(CLUSTER, restored_revision=7, format=4)
    (tmp_path / "cluster.toml").write_text(render_cluster_file(cluster))
    assert read_cluster_file(tmp_path) == cluster


def test_an_unknown_field_points_to_a_newer_version(tmp_path):
    (tmp_path / "cluster.toml").write_text(render_cluster_file(CLUSTER) + "region = 1\n")
    with pytest.raises(ForeignDataError, match=r"(?s)region.*newer version"):
        read_cluster_file(tmp_path)


def test_an_unknown_setting_points_to_a_newer_version():
    cluster = msgspec.structs.replace(CLUSTER, settings={"timing": {"jitter_ms": 3}})
    with pytest.raises(ConfigError, match=r"(?s)jitter_ms.*newer version"):
        recorded_config(cluster)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_an_editor_may_add_a_byte_order_mark(tmp_path, encoding):
    path = tmp_path / "cluster.toml"
    path.write_text(render_cluster_file(CLUSTER))
    before = read_cluster_file(tmp_path)
    path.write_text("\ufeff" + path.read_text(), encoding, newline="\r\n")
    assert read_cluster_file(tmp_path) == before


def test_another_encoding_gets_the_line_and_advice(tmp_path):
    (tmp_path / "cluster.toml").write_text("\n# größer\n" + render_cluster_file(CLUSTER), "latin-1")
    with pytest.raises(StorageError, match=r"(?s)line 2.*save it as UTF-8"):
        read_cluster_file(tmp_path)


def test_the_classes_may_be_edited_into_an_array(tmp_path):
    cluster = msgspec.structs.replace(CLUSTER, settings={"machine": {"objects": "?"}})
    text = render_cluster_file(cluster).replace('"?"', '["shop:Shop", "jobs:Jobs"]')
    (tmp_path / "cluster.toml").write_text(text)
    assert recorded_config(read_cluster_file(tmp_path)).machine.objects == "shop:Shop jobs:Jobs"
