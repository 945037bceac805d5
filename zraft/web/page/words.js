// Sentences for events, and their priorities when several compete for the screen.

import { isIncoming, nodeFault } from "./story.js";
import { pick } from "./language.js";

const DISK_ERROR = 74; // an exit code

const list = names =>
  pick([
    names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`,
    names.join("、"),
  ]);

const REASONS = {
  stale_term: ["that term is over", "那个任期已经过去"],
  already_voted: ["it has already voted in this term", "它在这个任期已经投给了别人"],
  log_behind: ["its own log is more up to date", "它自己的日志更新"],
  your_rule: ["your function says no", "你的函数拒绝了"],
  leader_alive: ["it has a live leader", "它能听到领导者"],
  is_leader: ["it is the leader", "它自己就是领导者"],
  lease_promised: ["it has promised to wait for the leader", "它答应过等待领导者"],
  refused: ["too many say no", "反对的太多"],
  timeout: ["too few answers in time", "及时的回答太少"],
  leader_found: ["there is a leader", "已经有领导者"],
  higher_term: ["there is a higher term", "出现了更高的任期"],
  voted: ["it votes for another candidate", "它投票给了别人"],
  yielded: ["it lets another candidate go first", "它让别人先来"],
  quorum_lost: ["it has lost its majority", "它听不到多数节点"],
  step_down: ["it was told to", "它收到了指示"],
  stop: ["its process stops", "它的进程要停止"],
  diverged: ["its state differs from the majority's", "它的状态与多数节点不同"],
  demoted: ["it is no voter any more", "它不再有投票权"],
  removed: ["it is no member any more", "它不再是成员"],
};

const because = ({ reason }) => pick(REASONS[reason] ?? Array(2).fill((reason ?? "").replaceAll("_", " ")));

export const range = e =>
  e.first_index === e.last_index ? e.last_index : `${e.first_index}–${e.last_index}`;

const CALL_FAULTS = {
  "lose-reply": "回复丢失",
  "lose-request": "请求丢失",
  "late-reply": "回复迟到",
  expire: "租约提前结束",
  "compact-watch": "历史被压缩",
  "cut-watch": "监视被切断",
  outage: "服务中断",
  "pause-holder": "持有者被暂停，租约结束",
};

export const faultName = kind => pick([kind, CALL_FAULTS[kind] ?? kind]);

const strikesCalls = ({ rule }) => Object.hasOwn(CALL_FAULTS, rule?.split(" ")[0]);

const SENTENCES = {
  "call.touched": ({ client, call, key, effect, fault, text }) => [
    text ? `${text}.` : `${client}: ${call}${key ? ` on “${key}”` : ""} ${effect}.`,
    `${client} 的 ${call}${key ? `“${key}”` : ""}：${CALL_FAULTS[fault] ?? fault}。`,
  ],
  "program.paused": e => [`A fault in the program: ${e.text}.`, `程序被暂停：${e.text}。`],
  "election.started"(e) {
    const { node, term } = e;
    if (e.reason === "transfer" || e.reason === "campaign") {
      return [
        `${node} is told to stand for election, in term ${term}.`,
        `${node} 收到指示：在任期 ${term} 参加选举。`,
      ];
    }
    if (e.pre_vote) {
      return [
        `${node} has no leader. It asks: would you vote for me in term ${term}?`,
        `${node} 听不到领导者。它先问：在任期 ${term} 你会投我吗？`,
      ];
    }
    return [
      `${node} stands for election in term ${term} and votes for itself.`,
      `${node} 在任期 ${term} 参加选举，并投自己一票。`,
    ];
  },
  "election.won": e =>
    e.pre_vote
      ? [`${e.node} could win: ${list(e.votes)} say yes.`, `${e.node} 有望当选：${list(e.votes)} 同意。`]
      : [`${e.node} has a majority: ${list(e.votes)}.`, `${e.node} 得到多数票：${list(e.votes)}。`],
  "election.lost": e => [
    `${e.node} does not win term ${e.term}: ${because(e)}.`,
    `${e.node} 没有赢得任期 ${e.term}：${because(e)}。`,
  ],
  "vote.granted": e =>
    e.pre_vote
      ? [`${e.node} would vote for ${e.peer}.`, `${e.node} 愿意投票给 ${e.peer}。`]
      : [
          `${e.node} votes for ${e.peer} in term ${e.term}, and writes that to disk first.`,
          `${e.node} 在任期 ${e.term} 投票给 ${e.peer}，并先写到磁盘。`,
        ],
  "vote.denied": e => [
    `${e.node} refuses ${e.peer}: ${because(e)}.`,
    `${e.node} 拒绝 ${e.peer}：${because(e)}。`,
  ],
  "role.changed"(e) {
    if (e.new === "leader") return [`${e.node} leads term ${e.term}.`, `${e.node} 领导任期 ${e.term}。`];
    if (e.old !== "leader") return null;
    return [`${e.node} steps down: ${because(e)}.`, `${e.node} 不再领导：${because(e)}。`];
  },
  "check_quorum.lost": e => [
    `${e.node} has lost contact with a majority, and steps down.`,
    `${e.node} 听不到多数节点，于是放弃领导。`,
  ],
  "transfer.started": e => [
    `${e.node} transfers leadership to ${e.target}.`,
    `${e.node} 把领导权交给 ${e.target}。`,
  ],
  "process.exited": e =>
    e.signal
      ? [`${e.name} is dead: ${e.signal}.`, `${e.name} 死了：${e.signal}。`]
      : [`${e.name} has ended.`, `${e.name} 已结束。`],
  "node.unreachable": e => [`${e.name} does not answer.`, `${e.name} 没有回应。`],
  "node.reachable": e => [`${e.name} answers again.`, `${e.name} 恢复了回应。`],
  "node.failed"({ node, error, why, exit_code: code }) {
    const text = [error, code === DISK_ERROR && why].filter(Boolean).join(": ") || `exit code ${code}`;
    return [`${node} stops: ${text}.`, `${node} 因故障停止：${text}。`];
  },
  "process.paused": e => [
    `${e.name} is paused: it sends and receives nothing.`,
    `${e.name} 已暂停：它听不见，也不说话。`,
  ],
  "process.resumed": e => [`${e.name} resumes where it was paused.`, `${e.name} 从暂停的地方继续。`],
  "peer.down": e => [
    `${e.node} sees that the process of ${e.peer} is gone.`,
    `${e.node} 发现 ${e.peer} 的进程没有了。`,
  ],
  "node.ready": e => [`${e.node} is up and has read its disk.`, `${e.node} 已启动，并读完磁盘。`],
  "fault.injected"(e) {
    if (!e.supervisor) return null;
    if (strikesCalls(e)) return [`A fault waits for calls: ${e.rule}.`, `故障等待调用：${e.rule}。`];
    const fault = nodeFault(e);
    if (fault) return [`${list(fault.nodes)}: ${fault.words[0]}.`, `${list(fault.nodes)}：${fault.words[1]}。`];
    if (!(e.groups?.length > 1)) {
      return [`The network is disturbed: ${e.rule}.`, `网络受到干扰：${e.rule}。`];
    }
    const groups = e.groups.map(list).join("  |  ");
    return [`The network splits: ${groups}.`, `网络分裂：${groups}。`];
  },
  "fault.cleared"(e) {
    if (!e.supervisor) return null;
    if (strikesCalls(e)) return [`A fault of calls ends: ${e.rule}.`, `调用的故障结束：${e.rule}。`];
    if (e.whole) return ["The network is whole again.", "网络恢复完整。"];
    const fault = nodeFault(e);
    if (!fault) return [`A fault of the network has ended: ${e.rule}.`, `网络的一个故障已结束：${e.rule}。`];
    return [`${list(fault.nodes)}: ${fault.words[0]} no more.`, `${list(fault.nodes)}：不再${fault.words[1]}。`];
  },
  "fault.power_cut": e => [
    `${e.name} loses power, and ${e.lost_bytes} of ${e.unsynced_bytes} bytes that were not synced.`,
    `${e.name} 断电，未同步的 ${e.unsynced_bytes} 字节中丢失了 ${e.lost_bytes} 字节。`,
  ],
  "fault.shortened": e => [`${e.name} loses the end of its log.`, `${e.name} 丢失了日志的末尾。`],
  "fault.rot": e => [`A bit flips on the disk of ${e.name}.`, `${e.name} 的磁盘上有一位翻转了。`],
  "entries.appended": e =>
    e.peer === e.node
      ? [
          `${e.node} appends entry ${range(e)}, and sends it to the others.`,
          `${e.node} 写下条目 ${range(e)}，并发给其他节点。`,
        ]
      : null,
  "entries.truncated": e => [
    `${e.node} discards entry ${range(e)}, which was never committed.`,
    `${e.node} 丢弃条目 ${range(e)}：它从未提交。`,
  ],
  "commit.advanced": e =>
    e.role === "leader"
      ? [
          `Entry ${e.new} is on the disks of a majority. It is safe.`,
          `条目 ${e.new} 已在多数节点的磁盘上，它是安全的。`,
        ]
      : null,
  "run.failed": e => [`This must not happen: ${e.text}`, `这不应该发生：${e.text}`],
  "snapshot.installed": e => [
    `${e.node} takes the leader's snapshot, up to entry ${e.index}.`,
    `${e.node} 接收领导者的快照，直到条目 ${e.index}。`,
  ],
  "config.committed": e =>
    e.outgoing?.length ? null : [`${list(e.voters)} are the voters now.`, `现在投票的是 ${list(e.voters)}。`],
};

// Details that are shown only when stepping through single events.
const DETAILS = {
  "request.taken"({ node, request, place, peer, index }) {
    if (place === "forwarded") {
      return [
        `${node} passes the request ${request} on to the leader, ${peer}.`,
        `${node} 把请求 ${request} 转交给领导者 ${peer}。`,
      ];
    }
    if (place === "proposed") {
      return [
        `${node} leads: the request ${request} becomes entry ${index}.`,
        `${node} 是领导者：请求 ${request} 成为条目 ${index}。`,
      ];
    }
    return place === "parked"
      ? [
          `${node} keeps the request ${request} until there is a leader.`,
          `${node} 保留请求 ${request}，直到有领导者。`,
        ]
      : [
          `${node} makes sure that its answer to ${request} is up to date.`,
          `${node} 确认对 ${request} 的回答是最新的。`,
        ];
  },
  "request.answered": ({ node, request, code }) => [
    `${node} answers the request ${request}: ${code}.`,
    `${node} 回答请求 ${request}：${code}。`,
  ],
  "entries.appended": e => [
    `${e.node} has entry ${range(e)} on disk, and tells ${e.peer}.`,
    `${e.node} 已把条目 ${range(e)} 写到磁盘，并告诉 ${e.peer}。`,
  ],
};

// Sentences for messages. Older logs lack the fields for them.
const MESSAGES = {
  RequestVote: ({ src, dst, pre_vote: first }) =>
    first
      ? [`${src} asks ${dst}: would you vote for me?`, `${src} 问 ${dst}：你会投我吗？`]
      : [`${src} asks ${dst} for its vote.`, `${src} 请求 ${dst} 投票。`],
  RequestVoteResponse: ({ src, dst, ok }) =>
    ok
      ? [`${src} answers ${dst}: yes.`, `${src} 回答 ${dst}：同意。`]
      : [`${src} answers ${dst}: no.`, `${src} 回答 ${dst}：不同意。`],
  AppendEntries: ({ src, dst, first, count }) =>
    count
      ? [`${src} sends ${dst} ${entries(first, count)}.`, `${src} 把条目 ${span(first, count)} 发给 ${dst}。`]
      : [`${src} tells ${dst} that it leads.`, `${src} 告诉 ${dst}：我是领导者。`],
  AppendEntriesResponse: ({ src, dst, ok, match_index: last }) =>
    ok
      ? [`${src} answers ${dst}: I have all up to entry ${last}.`, `${src} 回答 ${dst}：到条目 ${last} 我都有。`]
      : [`${src} answers ${dst}: I lack what comes before.`, `${src} 回答 ${dst}：我缺少前面的条目。`],
};

const span = (first, count) => (count > 1 ? `${first}–${first + count - 1}` : first);
const entries = (first, count) => `${count > 1 ? "entries" : "entry"} ${span(first, count)}`;

function sayMessage(event) {
  const { kind, node, peer } = event;
  const tells = event.pre_vote ?? event.ok ?? event.count;
  if (!MESSAGES[kind] || tells === undefined) return null;
  const [src, dst] = isIncoming(event) ? [peer, node] : [node, peer];
  const [english, chinese] = MESSAGES[kind]({ ...event, src, dst });
  return event.event === "rpc.dropped" ? [`Lost: ${english}`, `丢失：${chinese}`] : [english, chinese];
}

// The run of a learner's node brings its own sentences, because ours state what only a sound node does.
const sentence = event => (event.said === undefined ? SENTENCES[event.event]?.(event) : event.said && [event.said, event.said]);

export function say(event) {
  if (event.detail) return event.event === "rpc.dropped" ? pick(["Lost: ", "丢失："]) + event.detail : event.detail;
  if (event.said !== undefined) return event.said;
  const isMessage = event.event.startsWith("rpc.");
  const pair = isMessage ? sayMessage(event) : (sentence(event) ?? DETAILS[event.event]?.(event));
  if (!pair) return "";
  return (event.earlier ? pick(["Earlier: ", "此前："]) : "") + pick(pair);
}

const TURNS = [
  "call.touched",
  "program.paused",
  "process.exited",
  "node.unreachable",
  "process.paused",
  "entries.truncated",
  "fault.injected",
  "fault.cleared",
  "fault.power_cut",
  "fault.rot",
  "fault.shortened",
  "run.failed",
  "stage.step",
];
const STEPS = [
  "node.failed",
  "node.reachable",
  "election.started",
  "check_quorum.lost",
  "transfer.started",
  "snapshot.installed",
  "process.resumed",
  "role.changed",
];

// 3: a turning point · 2: a step · 1: a detail · 0: no sentence
export function weigh(event) {
  if (!sentence(event)) return 0;
  if (TURNS.includes(event.event) || event.new === "leader") return 3;
  if (STEPS.includes(event.event)) return 2;
  return event.event === "election.won" && !event.pre_vote ? 2 : 1;
}
