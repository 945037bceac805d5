"""Chinese sentences for the events that lessons show. Those of the logs are in English."""

from zraft.lab.world import Event

_SENTENCES = {
    "commit.advanced": "提交索引从 {old} 前进到 {new}",
    "config.appended": "配置 {index} 生效：新投票者 {voters}，旧投票者 {outgoing}",
    "election.lost": "没有赢得任期 {term} 的{pre_vote}：{reason}",
    "election.started": "发起任期 {term} 的{pre_vote}：{reason}",
    "election.won": "赢得任期 {term} 的{pre_vote}，得票来自 {votes}",
    "entries.appended": "追加了来自 {peer} 的条目 {first_index} 到 {last_index}",
    "entries.truncated": "删除了与 {peer} 冲突的条目 {first_index} 到 {last_index}",
    "fault.power_cut": "{name} 断电，丢失了 {lost_bytes} 个未同步的字节",
    "leader.changed": "任期 {term} 的领导者是 {leader}",
    "member.caught_up": "{peer} 已追上日志，到达索引 {match_index}",
    "member.promoted": "{peer} 从索引 {index} 起成为投票者",
    "member.removed": "{peer} 从索引 {index} 起不再是成员",
    "node.ready": "已启动",
    "peer.down": "发现 {peer} 的进程已经不在了",
    "process.resumed": "{name} 继续运行",
    "role.changed": "在任期 {term} 从{old}变为{new}：{reason}",
    "rpc.dropped": "与 {peer} 之间的一条 {kind} 丢失了",
    "rpc.received": "收到 {peer} 的 {kind}",
    "rpc.sent": "向 {peer} 发送 {kind}",
    "snapshot.installed": "安装了直到索引 {index} 的快照",
    "storage.sync_slow": "同步磁盘用了 {elapsed_ms} 毫秒",
    "term.advanced": "从任期 {old} 进入任期 {new}",
    "vote.denied": "在任期 {term} 的{pre_vote}中拒绝了 {peer}：{reason}",
    "vote.granted": "在任期 {term} 的{pre_vote}中投票给 {peer}",
}
_WORDS = {
    "supervisor": "监管进程",
    "leader": "领导者",
    "follower": "跟随者",
    "candidate": "候选者",
    "already_voted": "这个任期已经投过票",
    "campaign": "收到了竞选命令",
    "higher_term": "发现了更大的任期",
    "leader_alive": "还能听到领导者",
    "leader_found": "已经有领导者",
    "log_behind": "对方的日志落后",
    "pre_vote_won": "赢得了预投票",
    "quorum_lost": "联系不到多数节点",
    "refused": "反对的太多",
    "timeout": "等待超时",
}


def chinese_line(event: Event) -> str:
    """Return who saw an event and what happened; nothing if it has no sentence here."""
    template = _SENTENCES.get(event["event"])
    if template is None:
        return ""
    fields = {name: _word(value) for name, value in event.items()}
    fields["pre_vote"] = "预投票" if event.get("pre_vote") else "选举"
    return f"{fields['node']}：{template.format_map(fields)}"


def _word(value: object) -> str:
    if isinstance(value, list):
        return "、".join(map(str, value))
    return _WORDS.get(str(value), str(value))
