"""What `up` says about a host that does not answer."""

from zraft.cluster.connect.supervisors.remote import SILENT, Host
from zraft.cluster.lifecycle.up import UpOperation, UpSpec
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import UpReply
from zraft.topology.paths import advisor_for


def test_the_command_for_the_other_host_names_the_cluster(tmp_path, monkeypatch):
    """Without the name, that command would create a second cluster there."""
    environ = {"ZRAFT_HOME": str(tmp_path), "ZRAFT_CLUSTER": "shop"}
    up = UpOperation(UpSpec(name="shop"), environ, lambda event: None)
    answers = {Host("10.0.0.3", "", ("n3",)): ControlFailure(SILENT, "no reply")}
    monkeypatch.setattr(up, "_others", object())
    monkeypatch.setattr(up, "_remote_outcome", lambda *_: (answers, []))
    reply = UpReply(created=False, started=[], already_running=[], left_paused=[], rows=[])
    up._with_others(reply, object())
    (warning,) = map(advisor_for(tmp_path / "shop", environ).render, up._warnings)
    assert warning.endswith("run on 10.0.0.3: zraft -C shop cluster up")
