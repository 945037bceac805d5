// Causal chains: each event points at the earlier event that, by Raft's rules, caused it.

const MOST = 9;
const RECENT = 5000; // ms; an older event cannot have caused an election timeout
const AT_ONCE = 50; // ms between two lines that the supervisor writes together

const CAUSES = {
  "role.changed"(e) {
    if (e.new === "leader")
      return p => isVote(p, e.node, false) && p.term === e.term;
    if (e.old === "leader")
      return p =>
        (p.event === "check_quorum.lost" && p.node === e.node) ||
        (isTurn(p) && p.new === "leader") ||
        isSplit(p);
    return null;
  },
  "election.won": e => p => isVote(p, e.node, e.pre_vote),
  "election.lost": e => p => isAsked(p, e.node, e.pre_vote),
  "vote.granted": e => p => isAsked(p, e.peer, e.pre_vote),
  "vote.denied": e => p => isAsked(p, e.peer, e.pre_vote),
  "election.started": e =>
    e.reason === "pre_vote_won"
      ? p => isVote(p, e.node, true)
      : (p, leader) =>
          e.t - p.t < RECENT &&
          ((p.event === "peer.down" && p.node === e.node && p.peer === leader) ||
            (isEnd(p) && p.name === leader) ||
            isSplit(p)),
  "peer.down": e => p => p.event === "process.exited" && p.name === e.peer,
  "process.exited": e => p =>
    e.t - p.t < RECENT &&
    (e.signal
      ? p.event === "fault.power_cut" && p.name === e.name && e.t - p.t < AT_ONCE
      : p.event === "node.failed" && p.node === e.name && p.exit_code === e.exit_code),
  "node.ready": e => p => p.event === "process.exited" && p.name === e.node,
  "node.failed": e => p => p.event === "fault.injected" && p.supervisor && e.why?.includes(`fault ${p.fault})`),
  "check_quorum.lost": () => p => isSplit(p) || isEnd(p),
  "commit.advanced": e => p =>
    p.event === "entries.appended" && p.first_index <= e.new && p.last_index >= e.new && p.peer === p.node,
  "entries.truncated": e => p =>
    (isTurn(p) && p.new === "leader" && p.node === e.peer) || (p.event === "fault.cleared" && p.supervisor),
};

const isTurn = p => p.event === "role.changed";
const isEnd = p => p.event === "process.exited" || p.event === "process.paused";
const isSplit = p => p.event === "fault.injected" && p.groups?.length > 1;
// Another node's vote, or, of the only voter, its own.
const isVote = (p, node, preVote) =>
  (p.event === "vote.granted" && p.peer === node && p.pre_vote === preVote) || isAsked(p, node, preVote);
const isAsked = (p, node, preVote) =>
  p.event === "election.started" && p.node === node && p.pre_vote === preVote;

export function why(history, event) {
  const chain = [event];
  for (let cause = event; cause && chain.length < MOST;) {
    // The judge of a learner's node marks the messages that prove a fault.
    const isCause = cause.proves ? p => p.proves : CAUSES[cause.event]?.(cause);
    const leader = isCause && leaderBefore(history, cause);
    const test = isCause && (p => isCause(p, leader));
    const found = test && (before(history, cause, test) ?? rightAfter(history, cause, test));
    if (!found || chain.includes(found)) break;
    chain.push((cause = found));
  }
  return chain;
}

// The leaders that a node has followed: the death of any other node has no effect on it.
function leaderBefore(history, event) {
  return before(history, event, p => p.node === event.node && p.leader)?.leader;
}

function before({ events }, event, test) {
  for (let i = events.indexOf(event) - 1; i >= 0; i--) if (test(events[i])) return events[i];
  return undefined;
}

// A node may see that a process is gone before the supervisor says so.
function rightAfter({ events }, event, test) {
  if (event.event !== "peer.down") return undefined;
  const at = events.indexOf(event);
  return events.slice(at, at + 50).find(test);
}
