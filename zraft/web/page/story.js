// The reducer: `apply(state, event)` is the only function that interprets events.
//
// No DOM, no clock, no network. Events have the names and fields of docs/reference/events.md, and `t`, which
// counts milliseconds since the first one. A log is kept as runs of equal terms, `[first index, term]`,
// because it may have a million entries; term 0 means unknown.

const UNTOLD = null; // a response that has arrived, but whose result is not known yet

const freshNode = name => ({
  name,
  up: false,
  paused: false,
  struck: false, // a fault of its disk has stopped it; the supervisor starts it when that ends
  role: "follower",
  term: 0,
  leader: "",
  commit: 0,
  applied: 0,
  runs: [],
  last: 0,
  timer: null, // of a follower: since when it runs, and for how long if that is known
  votes: {}, // the responses that a candidate received
  said: {}, // this node's responses to candidates
  peers: {}, // a leader's match and next index of each peer
});

export function freshState(names) {
  return { nodes: Object.fromEntries(names.map(name => [name, freshNode(name)])), cuts: {}, broken: {} };
}

export function apply(state, event) {
  const kind = event.event;
  if (event.role && !state.nodes[event.node]) state.nodes[event.node] = freshNode(event.node);
  const node = state.nodes[event.node];
  if (!node) {
    OF_THE_SUPERVISOR[kind]?.(state, event);
    return state;
  }
  if (event.role) takeMoment(node, event);
  OF_A_NODE[kind]?.(node, event, state);
  if (event.last !== undefined && !kind.startsWith("entries.")) fitLog(state, node, event.last);
  return state;
}

// Every line of a node carries its current state. In a line about votes, `term` may be the proposed term,
// which the node itself has not entered.
function takeMoment(node, event) {
  const before = node.role;
  node.up = true;
  node.struck = false;
  node.role = event.role;
  const isAsked = /^(election|vote)\./.test(event.event);
  const entered = !isAsked || (!event.pre_vote && event.event !== "vote.denied");
  node.term = event.own_term ?? (entered ? event.term : node.term);
  node.leader = event.leader ?? "";
  node.commit = event.commit;
  node.applied = event.applied;
  if (event.peers) node.peers = event.peers;
  else if (node.role !== "leader" || before !== "leader") node.peers = {};
  if (node.role !== before) node.votes = {};
  if (node.role === "leader") node.timer = null;
  else if (event.due_ms !== undefined) node.timer = { from: event.t, for: event.due_ms };
}

// A granted pre-vote is not a vote, even if it arrives or is logged after the election began.
const counts = (node, { pre_vote: first }) => first === undefined || first === (node.role === "pre-candidate");

const OF_A_NODE = {
  "node.started"(node, event) {
    node.up = true;
    cutLog(node, event.last_index);
  },
  "node.stopped": node => end(node),
  "node.failed"(node, event) {
    end(node);
    node.struck = Boolean(event.why?.includes("injected by fault"));
  },
  "election.started"(node) {
    node.votes = { [node.name]: true };
  },
  "election.won"(node, event) {
    if (counts(node, event)) for (const name of event.votes) node.votes[name] = true;
  },
  "vote.granted"(node, event, state) {
    decide(node, state.nodes[event.peer], true);
    if (!event.pre_vote) heard(node, event);
  },
  "vote.denied"(node, event, state) {
    decide(node, state.nodes[event.peer], false);
  },
  "role.changed"(node, event) {
    if (event.new === "follower") heard(node, event);
  },
  "rpc.sent"(node, event) {
    if (event.kind === "AppendEntries" && event.first !== undefined && event.count) {
      const known = node.peers[event.peer] ?? [0, 0];
      node.peers[event.peer] = [known[0], event.first + event.count];
    }
  },
  "rpc.received"(node, event, state) {
    if (event.kind === "AppendEntries") heard(node, event);
    if (event.kind === "RequestVote") delete node.said[event.peer];
    if (event.kind === "RequestVoteResponse" && node.role.endsWith("candidate") && counts(node, event)) {
      node.votes[event.peer] = event.ok ?? state.nodes[event.peer]?.said[node.name] ?? UNTOLD;
    }
    if (event.kind === "AppendEntriesResponse" && event.ok && event.match_index !== undefined) {
      const next = node.peers[event.peer]?.[1] ?? 0;
      node.peers[event.peer] = [event.match_index, Math.max(next, event.match_index + 1)];
    }
  },
  "entries.appended"(node, event, state) {
    cutLog(node, event.first_index - 1);
    extendLog(node, event.last_index, termsOf(event, node, state));
  },
  "entries.truncated"(node, event) {
    cutLog(node, event.first_index - 1);
  },
  "snapshot.installed"(node, event) {
    if (event.last <= event.index) cutLog(node, event.index); // nothing of the old log is left
  },
};

const OF_THE_SUPERVISOR = {
  "process.exited": (state, event) => end(state.nodes[event.name]),
  // These two come from the cluster's status: a host that has failed logs nothing.
  "node.unreachable": (state, event) => reach(state.nodes[event.name], false),
  "node.reachable": (state, event) => reach(state.nodes[event.name], true),
  "process.paused": (state, event) => pause(state.nodes[event.name], true),
  "process.resumed": (state, event) => pause(state.nodes[event.name], false),
  "supervisor.member_removed"(state, event) {
    delete state.nodes[event.name];
  },
  "fault.injected"(state, event) {
    const links = cutLinks(event);
    if (links.length || event.links?.length) state.cuts[event.fault] = links; // none, if it only disturbs them
    const fault = nodeFault(event);
    if (fault && !state.nodes[event.node]) state.broken[event.fault] = fault;
  },
  "fault.cleared"(state, event) {
    delete state.cuts[event.fault];
    if (!state.nodes[event.node]) delete state.broken[event.fault];
  },
};

// Whether a line about a message is its receiver's.
export const isIncoming = ({ event, reason }) =>
  event === "rpc.received" || (event === "rpc.dropped" && Boolean(reason?.startsWith("dropped")));

// A node has answered a candidate. Older logs do not repeat the result on the receiving side.
function decide(node, candidate, yes) {
  node.said[candidate?.name] = yes;
  if (candidate?.votes[node.name] === UNTOLD) candidate.votes[node.name] = yes;
}

function end(node) {
  if (node)
    Object.assign(node, { up: false, paused: false, role: "follower", votes: {}, peers: {}, timer: null });
}

function reach(node, up) {
  if (node) node.up = up;
}

function pause(node, paused) {
  if (node) node.paused = paused;
}

function heard(node, event) {
  if (event.due_ms === undefined && node.role !== "leader") node.timer = { from: event.t };
}

const NODE_FAULTS = {
  "disk-slow": ["slow disk", "磁盘变慢"],
  "disk-full": ["full disk", "磁盘写满"],
  "disk-error": ["disk errors", "磁盘出错"],
  "disk-rot": ["flipped bits", "有位翻转"],
  "track-writes": ["writes tracked", "写入被跟踪"],
  clock: ["wrong clock", "时钟不准"],
};

// The nodes of a fault of disks or clocks, and its name in both languages; nothing for a fault of links.
export function nodeFault(event) {
  const [kind, names] = event.rule?.split(" ") ?? [];
  return NODE_FAULTS[kind] && { nodes: names.split(","), words: NODE_FAULTS[kind] };
}

// The links that a fault cuts, as pairs [from, to]. Older logs have them in a sentence only.
export function cutLinks(event) {
  const kind = event.rule?.split(" ")[0];
  if (!["partition", "isolate", "one-way"].includes(kind)) return [];
  if (event.links) return event.links;
  const groups = event.rule
    .replace(/^\S+ | by .*$/g, "")
    .split(" | ")
    .map(group => group.split(","));
  return groups.flatMap(group =>
    groups.filter(other => other !== group).flatMap(other => group.flatMap(a => other.map(b => [a, b]))),
  );
}

export function isCut(state, from, to) {
  return Object.values(state.cuts).some(links => links.some(([a, b]) => a === from && b === to));
}

// ------------------------------------------------------------------------------------------ logs

export function termAt(node, index) {
  if (index < 1 || index > node.last) return 0;
  return node.runs.findLast(run => run[0] <= index)?.[1] ?? 0;
}

function cutLog(node, last) {
  if (last >= node.last) return;
  node.last = last;
  node.runs = node.runs.filter(run => run[0] <= last);
}

function extendLog(node, last, runs) {
  for (const [first, term] of runs) if (node.runs.at(-1)?.[1] !== term) node.runs.push([first, term]);
  node.last = Math.max(node.last, last);
}

// The terms of new entries: from the event (`terms`: [[term, count], …]), or else from the same entries in
// the sender's log (Raft §5.3: index and term identify an entry).
function termsOf(event, node, state) {
  let first = event.first_index;
  if (event.terms) {
    return event.terms.map(([term, count]) => [(first += count) - count, term]);
  }
  const sender = state.nodes[event.peer];
  const isKnown = sender && sender !== node && sender.last >= event.last_index;
  return isKnown ? copyRuns(sender, first) : [[first, node.term]];
}

function copyRuns(from, first) {
  const later = from.runs.filter(run => run[0] > first);
  return [[first, termAt(from, first)], ...later];
}

// Some lines are missing: a node stops writing traces when there are too many, and a killed one loses
// its last ones. So the end of the log is what the newest line says.
function fitLog(state, node, last) {
  if (last > node.last) {
    const leader = state.nodes[node.leader];
    const first = node.last + 1;
    const knows = leader && leader !== node && leader.last >= last;
    const runs = knows ? copyRuns(leader, first) : [[first, node.last && leader === node ? node.term : 0]];
    extendLog(node, last, runs);
  }
  cutLog(node, last);
}
