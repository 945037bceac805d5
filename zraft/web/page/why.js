// Causal chains: each event points at the earlier event that, by Raft's rules, caused it.

import { nodeFault } from "./story.js";

const MOST = 9;
const RECENT = 5000; // ms; an older event cannot have caused an election timeout, unless it lasts
const LINGERS = 1000; // ms for which a fault that has ended may still have an effect
const AT_ONCE = 50; // ms between two lines that the supervisor writes together

// For an event `e`, the test of an earlier one. That also gets the `leader` that e's node last knew, and
// `lasts(p)`: whether a fault, a pause or a death was still in force.
const CAUSES = {
  "role.changed"(e) {
    if (e.new === "leader")
      return p => isVote(p, e.node, false) && p.term === e.term;
    if (e.old !== "leader") return null;
    return p =>
      (p.event === "check_quorum.lost" && p.node === e.node && p.term === e.term) ||
      (isTransfer(p, e) && p.node === e.node) ||
      (p.node !== e.node && p.term === e.term && (p.new === "leader" || isAsked(p, p.node, false)));
  },
  "election.won": e => p => isVote(p, e.node, e.pre_vote),
  "election.lost": e => p => isAsked(p, e.node, e.pre_vote),
  "vote.granted": e => p => isAsked(p, e.peer, e.pre_vote) && p.term === e.term,
  "vote.denied": e => p => isAsked(p, e.peer, e.pre_vote),
  "election.started"(e) {
    if (e.reason === "campaign") return null;
    if (e.reason === "pre_vote_won") return p => isVote(p, e.node, true);
    if (e.reason === "transfer") return p => isTransfer(p, e) && p.target === e.node;
    return (p, { leader, lasts }) =>
      (slowDisks(p).includes(leader) && lasts(p)) ||
      (e.t - p.t < RECENT &&
        ((p.event === "peer.down" && p.node === e.node && p.peer === leader) ||
          (isEnd(p) && p.name === leader) ||
          (isTurn(p) && p.node === leader && p.reason === "step_down") ||
          (isSplit(p) && lasts(p))));
  },
  "peer.down": e => (p, { lasts }) => p.event === "process.exited" && p.name === e.peer && lasts(p),
  "process.exited": e => p =>
    e.t - p.t < RECENT &&
    (e.signal
      ? p.event === "fault.power_cut" && p.name === e.name && e.t - p.t < AT_ONCE
      : p.event === "node.failed" && p.node === e.name && p.exit_code === e.exit_code),
  "node.ready": e => p => p.event === "process.exited" && p.name === e.node,
  "node.failed": e => p => p.event === "fault.injected" && p.supervisor && e.why?.includes(`fault ${p.fault})`),
  "check_quorum.lost": () => (p, { lasts }) => (isSplit(p) || isEnd(p) || slowDisks(p).length) && lasts(p),
  "commit.advanced": e => p =>
    p.event === "entries.appended" && p.first_index <= e.new && p.last_index >= e.new && p.peer === p.node,
  "entries.truncated": e => p =>
    (isTurn(p) && p.new === "leader" && p.node === e.peer) || (p.event === "fault.cleared" && p.supervisor),
};

const isTurn = p => p.event === "role.changed";
const isEnd = p => p.event === "process.exited" || p.event === "process.paused";
const isSplit = p => p.event === "fault.injected" && p.groups?.length > 1;
const isTransfer = (p, e) => p.event === "transfer.started" && e.t - p.t < RECENT && e.term - p.term <= 1;
const slowDisks = p =>
  p.event === "fault.injected" && p.supervisor && p.rule?.startsWith("disk-slow") ? nodeFault(p).nodes : [];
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
    const context = isCause && { leader: leaderBefore(history, cause), lasts: p => lasts(history, p, cause.t) };
    const test = isCause && (p => isCause(p, context));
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

function lasts({ events }, event, until) {
  const undoes = p =>
    event.fault
      ? p.event === "fault.cleared" && p.supervisor && p.fault === event.fault
      : (p.event === "node.ready" && p.node === event.name) || (p.event === "process.resumed" && p.name === event.name);
  return !events.some(p => p.i > event.i && p.t < until - LINGERS && undoes(p));
}

function before({ events }, event, test) {
  for (let i = events.indexOf(event) - 1; i >= 0; i--) if (test(events[i])) return events[i];
  return undefined;
}

// A node may see that a process is gone, or act on a message, before its sender has logged the reason.
function rightAfter({ events }, event, test) {
  if (!["peer.down", "vote.granted"].includes(event.event) && event.reason !== "transfer") return undefined;
  const at = events.indexOf(event);
  return events.slice(at, at + 50).find(test);
}
