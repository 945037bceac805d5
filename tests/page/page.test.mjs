// State, time, causes and pictures of the page, without a browser: `node --test tests/page`.

import assert from "node:assert/strict";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import test from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { cells, heading } from "../../zraft/web/page/calls.js";
import { History } from "../../zraft/web/page/history.js";
import { logs, lostAt } from "../../zraft/web/page/logs.js";
import { paint } from "../../zraft/web/page/paint.js";
import { path, written } from "../../zraft/web/page/path.js";
import { Player } from "../../zraft/web/page/player.js";
import { Reach } from "../../zraft/web/page/reach.js";
import { layout, ring } from "../../zraft/web/page/ring.js";
import { apply, cutLinks, freshState, isCut, termAt } from "../../zraft/web/page/story.js";
import { timeline } from "../../zraft/web/page/timeline.js";
import { speak } from "../../zraft/web/page/language.js";
import { BUTTONS, VERBS, verbsOf } from "../../zraft/web/page/verbs.js";
import { why } from "../../zraft/web/page/why.js";
import { say, weigh } from "../../zraft/web/page/words.js";
import { all, began, copy, death, election, names, write } from "./story.mjs";

const line = (t, node, event, more) => ({ t, node, event, role: "follower", term: 1, leader: "n1", ...more });
const fault = (t, event, id, rule, links = []) => ({ t, node: "supervisor", event, fault: id, rule, links });

const told = (events, options) => {
  const history = new History(names, options);
  history.add(copy(events));
  return history;
};

test("events keep their order, and a message flies long enough to be followed", () => {
  const { time, flights } = told(all);
  assert.deepEqual(
    time.shown,
    time.shown.toSorted((a, b) => a - b),
  );
  for (const { from, to } of flights.filter(flight => flight.to)) assert.ok(to - from >= 380, `${to - from}`);
  assert.ok(time.end < 15_000, "two seconds with two elections are told in less than fifteen");
});

test("a snapshot has its time on the screen, as any message", () => {
  const events = copy(all);
  for (const event of events) if (event.kind === "AppendEntries") event.kind = "InstallSnapshot";
  assert.ok(told(events).time.end > 0);
});

test("a moment on the screen and a moment of the clock name each other", () => {
  const { time } = told(all);
  for (const t of [2.5, 100, 200.5, 900.2, 1500, 2005]) {
    assert.ok(
      Math.abs(time.toReal(time.toShown(t)) - t) < 0.01,
      `${t} became ${time.toReal(time.toShown(t))}`,
    );
  }
});

test("messages of every kind have a time, such as those of a transfer", () => {
  const line = { role: "leader", term: 1, leader: "n1", commit: 1, applied: 1, last: 1, node: "n1" };
  const message = { kind: "TimeoutNow", message_term: 1, frame_seq: 50 };
  const { time } = told([
    ...began,
    ...election,
    ...write,
    { ...line, t: 1500, event: "transfer.started", target: "n2" },
    { ...line, t: 1500.1, event: "rpc.sent", peer: "n2", ...message },
    { ...line, t: 1500.4, event: "rpc.received", role: "follower", node: "n2", peer: "n1", ...message },
  ]);
  assert.ok(time.shown.every(Number.isFinite), time.shown.join());
});

test("what comes later moves nothing that was shown", () => {
  const events = copy(all);
  const history = new History(names);
  events.forEach((event, i) => {
    const { end } = history.time;
    history.add([event]);
    assert.ok(i === 0 || history.time.shown[i] >= end - 1e-6, `event ${i} was placed into the past`);
  });
  assert.deepEqual(history.time.shown, told(all).time.shown);
});

test("going back gives the same state as going there", () => {
  const many = Array.from({ length: 60 }, (_, i) =>
    copy(all).map(event => ({ ...event, t: event.t + i * 3000 })),
  ).flat();
  const history = told(many);
  const places = [0.9, 0.2, 0.5, 0.1].map(part => history.time.end * part);
  for (const shown of places) {
    const fresh = freshState(names);
    for (const event of many.slice(0, history.time.count(shown))) apply(fresh, event);
    assert.deepEqual(history.state(shown), fresh);
  }
});

// Add a story again and again, as a live page does; `shown` is its playhead.
function repeat(history, events, count, shown = Infinity) {
  const apart = events.at(-1).t - events[0].t + 1;
  const shift = history.time.now + 1 - events[0].t;
  for (let i = 0; i < count; i++) {
    history.add(copy(events).map(event => ({ ...event, t: event.t + shift + i * apart })));
    history.forget(shown);
  }
}

test("a long story of turning points forgets its beginning and nothing else", () => {
  const before = usedMb();
  const history = new History(names);
  repeat(history, all, 2800);
  assert.ok(history.events.length <= 50_100 && history.events[0].i > 0);
  const first = history.time.shown[0];
  assert.equal(history.state(first).nodes.n1.name, "n1");
  assert.deepEqual(history.state(history.time.end).nodes, history.head.nodes);
  assert.ok(usedMb() - before < 40, "half of what a page may need");
});

test("writes push out neither a turning point with its causes, nor the picture of someone who has paused", () => {
  const history = told([...began, ...election]);
  repeat(history, write, 300);
  repeat(history, death, 1);
  const asked = history.events.at(-1);
  const chain = why(history, asked);
  repeat(history, write, 300);
  const paused = history.time.end;
  repeat(history, write, 1);
  const moments = [history.time.shown[asked.i], paused];
  const pictures = () => moments.map(at => [copy(history.state(at)), history.time.toReal(at), history.airborne(at)]);
  const before = pictures();
  history.learn(Array.from({ length: 5000 }, (_, i) => [i + 2, 1, "x=2"]));
  repeat(history, write, 5000, paused);
  assert.ok(history.events.length < history.taken - 9000 && history.texts.size < 3000);
  assert.deepEqual(pictures(), before);
  assert.equal(history.texts.get(1).get(1), "x=1");
  assert.deepEqual(why(history, asked), chain);
  assert.equal(chain.length, 3);
});

test("the playhead skips what is forgotten, and another future keeps the gap", () => {
  const history = told([...began, ...election]);
  repeat(history, write, 5000);
  const after = history.events.findIndex((event, position) => event.i !== position);
  const [from, to] = history.time.shown.slice(after - 1);
  const player = new Player(history);
  player.seek((from + to) / 2);
  assert.equal(player.at, to);
  const before = copy(history.state(to));
  history.cut(to);
  assert.deepEqual(history.head, before);
  assert.ok(history.events[after].i > after);
});

test("a recording is kept whole", () => {
  const events = Array.from({ length: 31_000 }, (_, t) => ({ ...write[1], t }));
  assert.equal(told(events).events.length, events.length);
});

function usedMb() {
  setFlagsFromString("--expose-gc");
  runInNewContext("gc")();
  return process.memoryUsage().heapUsed / 1e6;
}

test("another future begins where it was cut", () => {
  const history = told(all);
  const shown = history.time.shown[12];
  const lanes = history.cut(shown);
  assert.equal(history.events.length, 13);
  assert.equal(lanes.n1.at(-1).role, "down");
  history.add([{ ...copy(death)[0], name: "n2" }]);
  assert.equal(history.head.nodes.n1.up, true);
});

test("a message that is lost on its way stops where it is, also in another future", () => {
  const line = { t: 10, node: "n1", peer: "n2", role: "leader", kind: "AppendEntries", frame_seq: 7, term: 1 };
  const history = new History(names, { scale: 20 });
  history.add([
    { ...line, event: "rpc.sent" },
    { ...line, event: "rpc.received", t: 50, node: "n2", peer: "n1", role: "follower" },
  ]);
  const wayAt = t => history.airborne(t * 20)[0].way ?? history.airborne(t * 20)[0].part;
  const before = wayAt(30);
  history.cut(30 * 20);
  history.add([{ ...line, event: "rpc.dropped", t: 30, reason: "fault" }]);
  assert.deepEqual([wayAt(20), wayAt(30), wayAt(35)], [before / 2, before, before]);
});

test("the end of a story that grows is what was seen of it", () => {
  const history = told(all, { scale: 20 });
  const player = new Player(history, { grows: true });
  const until = shown => {
    while (player.at < shown) player.tick(16);
  };
  until(9000);
  assert.ok(player.end < 9100 && player.running, "more is known, but not shown yet");
  player.seek(4000);
  assert.ok(player.end >= 9000, "the way back does not change it");
  player.fork();
  assert.equal(player.end, 4000);
  until(player.limit);
  assert.ok(player.running, "it waits for what comes next");
});

test("why: from a leader back to a timer, from an election back to a death", () => {
  const history = told(all);
  const sentences = event => why(history, event).map(say);
  const led = history.events.find(event => event.new === "leader");
  assert.deepEqual(sentences(led), [
    "n1 leads term 1.",
    "n2 votes for n1 in term 1, and writes that to disk first.",
    "n1 stands for election in term 1 and votes for itself.",
  ]);
  assert.deepEqual(sentences(history.events.at(-1)), [
    "n2 has no leader. It asks: would you vote for me in term 2?",
    "n2 sees that the process of n1 is gone.",
    "n1 is dead: SIGKILL.",
  ]);
});

test("why: from a process that ended back to its disk error, and to the fault behind that", () => {
  const [, ...afterwards] = death;
  const reason = "Input/output error (injected by fault f1)";
  const history = told([
    ...began,
    ...election,
    fault(1000, "fault.injected", "f1", "disk-error n1"),
    fault(1100, "fault.injected", "f10", "disk-slow n1"),
    { t: 1900, event: "node.failed", node: "n1", exit_code: 74, error: "cannot sync wal", why: reason },
    { t: 1950, event: "node.failed", node: "n3", exit_code: 74, error: "another node's" },
    { t: 2000, event: "process.exited", node: "supervisor", name: "n1", exit_code: 74 },
    ...afterwards,
  ]);
  assert.deepEqual(why(history, history.events.at(-1)).map(say).slice(2), [
    "n1 has ended.",
    `n1 stops: cannot sync wal: ${reason}.`,
    "n1: disk errors.",
  ]);
});

const lastChain = (...events) => {
  const history = told([...began, ...election, ...events]);
  return why(history, history.events.at(-1)).map(say);
};

test("why: from a step down back to the transfer, in any order of the lines, and never to an old election", () => {
  const transfer = t => line(t, "n1", "transfer.started", { role: "leader", target: "n2" });
  const stands = line(901, "n2", "election.started", { term: 2, pre_vote: false, reason: "transfer" });
  const down = (term, reason) => line(903, "n1", "role.changed", { old: "leader", new: "follower", term, reason });
  const chain = [
    "n1 steps down: there is a higher term.",
    "n2 is told to stand for election, in term 2.",
    "n1 transfers leadership to n2.",
  ];
  assert.deepEqual(lastChain(transfer(900), stands, down(2, "higher_term")), chain);
  assert.deepEqual(lastChain(stands, transfer(902), down(2, "higher_term")), [chain[0], chain[2]]);
  assert.deepEqual(lastChain(down(1, "step_down")), ["n1 steps down: it was told to."]);
});

test("why: from an election back to the leader's slow disk, while that lasts", () => {
  const slow = (t, event, name) => fault(t, event, "f1", `disk-slow ${name} 400ms on sync by cli`);
  const asks = line(60_000, "n2", "election.started", { term: 2, pre_vote: true, reason: "timeout" });
  const cause = (...events) => lastChain(...events, ...write, asks)[1];
  assert.equal(cause(slow(300, "fault.injected", "n1")), "n1: slow disk.");
  assert.equal(cause(slow(300, "fault.injected", "n3")), undefined);
  assert.equal(cause(slow(300, "fault.injected", "n1"), slow(400, "fault.cleared", "n1")), undefined);
});

test("why: a death that a node has come back from causes nothing", () => {
  const back = line(2100, "n1", "node.ready");
  assert.equal(lastChain(death[0], back, { ...death[1], t: 9000 }).length, 1);
});

test("what a fault does to the network depends on the other faults", () => {
  const rules = { f1: "isolate n1", f2: "delay n2:n3", f3: "isolate n2" };
  const around = name => names.flatMap(other => (other === name ? [] : [[name, other], [other, name]]));
  const links = { f1: around("n1"), f2: [["n2", "n3"]], f3: around("n2") };
  const steps = ["+f1", "+f2", "-f2", "+f3", "-f1", "-f3", "+f1", "+f2", "-f1", "-f2"].map((step, i) => {
    const id = step.slice(1);
    return fault(10 + i, step[0] === "+" ? "fault.injected" : "fault.cleared", id, rules[id], links[id]);
  });
  const said = told([...began, ...steps]).events.slice(began.length).map(say);
  assert.equal(said[2], "A fault of the network has ended: delay n2:n3.");
  assert.equal(said[3], "The network splits: n1  |  n2  |  n3.");
  assert.deepEqual([...said.keys()].filter(i => said[i].includes("whole")), [5]);
});

test("why: a node's return replaces its end", () => {
  const history = told([
    ...began,
    ...election,
    { t: 2000, event: "process.exited", node: "supervisor", name: "n3", exit_code: 0 },
    { t: 9000, event: "node.ready", node: "n3" },
  ]);
  const { event } = history.told(history.time.end + 5000, 2);
  assert.deepEqual(why(history, event).map(say), ["n3 is up and has read its disk.", "n3 has ended."]);
});

test("the long indices of a restored cluster do not overlap, and are no count", () => {
  const last = 1_000_000_000_128;
  const state = freshState(["n1"]);
  Object.assign(state.nodes.n1, { up: true, last, commit: last, applied: last, runs: [[1, 1]] });
  const texts = new Map(["txn", "a", "b", "lease"].map((text, i) => [last - i, new Map().set(1, text)]));
  const { shapes } = logs({ state, texts, lost: [] }, { width: 500 });
  const labels = shapes.filter(shape => shape.class === "index");
  assert.equal(labels.at(-1).text, "…128");
  labels.slice(1).forEach((label, i) => assert.ok(label.x - labels[i].x >= 28));
  assert.equal(shapes.at(-1).text, `all:  applied up to entry ${last}`);
});

test("why: from a death back to the power cut", () => {
  const cut = { event: "fault.power_cut", node: "supervisor", name: "n1", lost_bytes: 1, unsynced_bytes: 2 };
  const last = t => {
    const history = told([...began, ...election, { t, ...cut }, ...death]);
    return why(history, history.events.at(-1)).at(-1).event;
  };
  assert.deepEqual([last(1999.9), last(1000)], ["fault.power_cut", "process.exited"]);
});

test("a call shows what its client saw, whether it was applied, and its fault", () => {
  const call = { client: "pid 7", call: "txn", key: "a", outcome: "error", revision: 4, fault: "lose-reply" };
  assert.deepEqual(cells({ ...call, applied: true }), ["pid 7", "txn a", "error, applied", 4, "lose-reply"]);
  assert.deepEqual(cells({ client: "c", call: "grant", outcome: "ok" }), ["c", "grant", "ok", "", ""]);
  assert.deepEqual([heading(3, 3), heading(3, 10)], ["Calls: 3", "Calls: 3 of 10; 7 left out"]);
  const touched = { t: 950, event: "call.touched", ...call, effect: "was lost" };
  const { weight, event } = told([...began, ...election, touched]).turns.at(-1);
  assert.deepEqual([weight, say(event)], [3, "pid 7: txn on “a” was lost."]);
  const armed = { event: "fault.injected", supervisor: true, rule: "lose-reply writes" };
  assert.equal(say(armed), "A fault waits for calls: lose-reply writes.");
});

test("the path of a write: from whoever took it to whoever was told, and nothing else", () => {
  const request = { node: "n2", event: "request.taken", role: "follower", term: 1, request: "1f-3" };
  const way = [
    { ...request, t: 899, place: "forwarded", peer: "n1", index: 0 },
    { ...request, t: 900, node: "n1", role: "leader", place: "proposed", peer: "", index: 1 },
    ...write,
    { ...request, t: 901, event: "request.answered", index: 1, code: "OK" },
    { ...request, t: 902, request: "1f-4", place: "parked", index: 0 },
  ];
  const history = told([...began, ...election, ...way, ...death]);
  const sentences = event => path(history, event).map(say);
  const steps = [
    "n2 passes the request 1f-3 on to the leader, n1.",
    "n1 leads: the request 1f-3 becomes entry 1.",
    "n1 appends entry 1, and sends it to the others.",
    "n2 has entry 1 on disk, and tells n1.",
    "Entry 1 is on the disks of a majority. It is safe.",
    "n2 answers the request 1f-3: OK.",
  ];
  const first = written(history, { index: 1, term: 1 });
  assert.deepEqual(sentences(first), steps);
  for (const step of path(history, first)) assert.deepEqual(sentences(step), steps);
  assert.deepEqual(path(history, history.events.at(-1)), []);
  assert.equal(written(history, { index: 1, term: 2 }), undefined);
});

test("messages say who says what to whom, and are no turns of the story", () => {
  const message = { node: "n2", peer: "n1", event: "rpc.sent" };
  const sentences = [
    [{ kind: "RequestVote", pre_vote: true }, "n2 asks n1: would you vote for me?"],
    [{ kind: "RequestVoteResponse", pre_vote: false, ok: false }, "n2 answers n1: no."],
    [{ kind: "AppendEntries", event: "rpc.received", first: 3, count: 2 }, "n1 sends n2 entries 3–4."],
    [
      { kind: "AppendEntries", event: "rpc.dropped", reason: "sent_fault", first: 3, count: 0 },
      "Lost: n2 tells n1 that it leads.",
    ],
    [{ kind: "AppendEntriesResponse", ok: true, match_index: 4 }, "n2 answers n1: I have all up to entry 4."],
    [{ kind: "TimeoutNow" }, ""],
  ];
  for (const [fields, sentence] of sentences) {
    assert.equal(say({ ...message, ...fields }), sentence);
    assert.equal(weigh({ ...message, ...fields }), 0);
  }
});

test("a split is told by its links, or in older logs by its sentence", () => {
  const event = {
    t: 1,
    node: "supervisor",
    event: "fault.injected",
    fault: "f1",
    rule: "partition n1 | n2,n3 by cli",
  };
  const links = [
    ["n1", "n2"],
    ["n1", "n3"],
    ["n2", "n1"],
    ["n3", "n1"],
  ];
  assert.deepEqual(cutLinks(event).toSorted(), links);
  assert.deepEqual(cutLinks({ ...event, links }), links);
  assert.deepEqual(cutLinks({ ...event, rule: "delay n1:n2 by cli", links }), []);
  const history = told([...all, event]);
  assert.ok(isCut(history.head, "n1", "n3") && !isCut(history.head, "n2", "n3"));
  assert.equal(say(history.events.at(-1)), "The network splits: n1  |  n2 and n3.");
  apply(history.head, { t: 2, node: "supervisor", event: "fault.cleared", fault: "f1" });
  assert.ok(!isCut(history.head, "n1", "n3"));
});

test("lines that are missing are made up for by the next ones", () => {
  const state = freshState(names);
  const line = {
    t: 1,
    event: "rpc.sent",
    role: "leader",
    term: 3,
    leader: "n1",
    commit: 5,
    applied: 5,
    last: 6,
  };
  apply(state, { ...line, node: "n1" });
  assert.equal(state.nodes.n1.last, 6);
  assert.equal(termAt(state.nodes.n1, 6), 0, "nobody has told its term");
  apply(state, { ...line, node: "n1", last: 7 });
  assert.equal(termAt(state.nodes.n1, 7), 3, "a leader writes entries of its own term");
});

test("who would vote for a candidate has not voted for it", () => {
  const state = freshState(names);
  const line = { t: 1, node: "n1", term: 2, own_term: 2, leader: null, commit: 0, applied: 0, last: 0 };
  const yes = { event: "rpc.received", kind: "RequestVoteResponse", peer: "n2", ok: true };
  apply(state, { ...line, ...yes, role: "pre-candidate", pre_vote: true });
  assert.deepEqual(state.nodes.n1.votes, { n2: true });
  apply(state, { ...line, event: "election.won", role: "candidate", pre_vote: true, votes: ["n1", "n2"] });
  apply(state, { ...line, ...yes, role: "candidate", pre_vote: true });
  assert.deepEqual(state.nodes.n1.votes, {});
  apply(state, { ...line, ...yes, role: "candidate", pre_vote: false });
  assert.deepEqual(state.nodes.n1.votes, { n2: true });
});

test("a message that its receiver drops stops on its way", () => {
  const message = { kind: "AppendEntries", message_term: 1, epoch: 1, frame_seq: 50, count: 1 };
  const sent = { ...write[1], ...message, t: 950 };
  const dropped = { ...write[2], ...message, t: 951, event: "rpc.dropped", reason: "dropped_fault" };
  const flights = told([...began, ...election, write[0], sent, dropped]).flights.slice(-1);
  assert.deepEqual(
    flights.map(({ src, dst, lost }) => [src, dst, lost]),
    [["n1", "n2", true]],
  );
});

test("a busy node tells how many messages are missing", () => {
  const history = told([...all, { t: 2500, node: "n2", event: "trace.suppressed", count: 340 }]);
  assert.equal(history.events.length, all.length);
  assert.deepEqual(
    [2499, 2500, 3900, 4001].map(t => history.missing(t)),
    [0, 340, 340, 0],
  );
});

test("that line may be the only one with the node's state after a burst", () => {
  const state = { role: "follower", term: 1, leader: "n1", commit: 900, applied: 900, last: 900 };
  const { head } = told([...all, { t: 2500, node: "n2", event: "trace.suppressed", count: 340, ...state }]);
  assert.equal(head.nodes.n2.applied, 900);
});

// The indices of the writes that get a sentence; `texts` are those of writes that follow each other.
function captioned(texts, everyMs, options) {
  const state = { node: "n1", peer: "n1", role: "leader", term: 1, commit: 0, applied: 0 };
  const events = texts.flatMap((text, i) => [
    { event: "entries.read", entries: [[i + 1, 1, text]] },
    { ...state, t: i * everyMs, event: "entries.appended", first_index: i + 1, last_index: i + 1 },
  ]);
  return told(events, options).turns.map(({ event }) => event.last_index);
}

test("the writes of a lease get no time on the screen, and hide no other write", () => {
  assert.deepEqual(captioned(["x=1", "lock", "lease", ""], 1000), [1]);
  assert.deepEqual(captioned(["x=1", "", "lease", "x=2"], 200), [1, 4]);
});

test("of a script, every write is told", () => {
  assert.deepEqual(captioned(["", "x=1", "x=2"], 80, { scripted: true }), [1, 2, 3]);
});

test("a trickle of writes does not leave a live picture behind", () => {
  const history = told([...began, ...election]);
  const player = new Player(history, { live: true });
  player.now();
  for (let second = 1; second < 60; second++) {
    history.add(copy(write).map(event => ({ ...event, t: event.t + 1000 * second })));
    for (let i = 0; i < 50; i++) player.tick(20);
    assert.ok(player.lag < 2000, `${player.lag} after ${second} s`);
  }
});

test("a node that is gone without a line is down, until it answers", () => {
  const history = told([...began, ...election]);
  const reach = new Reach(history);
  const seen = [{ gone: ["n2"] }, { gone: ["n2"] }, {}, { answering: ["n2"] }].map(status => {
    reach.take(status);
    return history.head.nodes.n2.up;
  });
  assert.deepEqual(seen, [true, false, false, true]);
});

test("the playhead follows a live story, stops where somebody looks, and comes back", () => {
  const history = told(all);
  const player = new Player(history, { live: true });
  player.now();
  assert.ok(player.isNow);
  player.jump(-1);
  assert.ok(!player.running && player.event.event === "process.exited");
  player.jump(1, true);
  assert.equal(player.event.event, "peer.down");
  for (let i = 0; i < all.length; i++) player.jump(-1, true);
  assert.equal(player.event.i, 0, "events of one moment are no barrier");
  player.play();
  for (let i = 0; i < 1000; i++) player.tick(16);
  assert.ok(player.isNow);
});

test("every button has a command, and a split leaves the leader in a minority", () => {
  const five = { names: ["n1", "n2", "n3", "n4", "n5"], leader: "n5", next: 3 };
  const commands = BUTTONS.map(button => button.act(five)).map(([verb, details]) =>
    VERBS[verb].command(details),
  );
  assert.deepEqual(commands, [
    "zraft kv put x 3",
    "zraft node kill n5",
    "zraft fault partition n5,n1",
    "zraft fault heal --all",
  ]);
  assert.equal(VERBS.write.command({ key: "a b", value: "it's" }), "zraft kv put 'a b' 'it'\\''s'");
});

test("a fault of a disk is named at its node until the supervisor ends it", () => {
  const fault = { node: "supervisor", fault: "f1", rule: "disk-slow n1,n2 400ms on sync by cli", links: [] };
  const state = freshState(names);
  const shown = () => {
    const view = { state, t: 0, airborne: [], timer: () => null, pulse: null };
    const { kids } = ring(view, layout(names, 800, 600)).find(group => group.key === "nodes");
    return kids.flatMap(node => node.kids.filter(kid => kid.key === "faults").map(kid => [node.key, kid.text]));
  };
  apply(state, { ...fault, event: "fault.injected" });
  apply(state, { ...fault, event: "fault.cleared", node: "n1" });
  assert.deepEqual(shown(), [
    ["n1", "slow disk"],
    ["n2", "slow disk"],
  ]);
  apply(state, { ...fault, event: "fault.cleared" });
  assert.deepEqual(shown(), []);
  assert.match(say({ ...fault, event: "fault.cleared", supervisor: true }), /n2: slow disk no more/);
});

test("only a real node has a disk and a clock to break", () => {
  const commands = isReal =>
    verbsOf({ name: "n1", up: true }, 1, isReal).map(([verb, details]) => VERBS[verb].command(details));
  assert.deepEqual(commands(true).slice(commands(false).length), [
    "zraft node kill n1 --power-cut",
    "zraft fault disk-slow n1 --ms 400",
    "zraft fault disk-full n1",
    "zraft fault clock n1 --rate 1.5",
  ]);
});

test("equal keys at one moment leave nothing behind", () => {
  const { document } = globalThis;
  const made = tagName => ({
    tagName,
    kids: [],
    setAttribute() {},
    removeAttribute() {},
    remove() {
      this.parent.kids.splice(this.parent.kids.indexOf(this), 1);
    },
    appendChild(kid) {
      this.kids.push(kid);
      return Object.assign(kid, { parent: this });
    },
  });
  globalThis.document = { createElementNS: (_, tag) => made(tag) };
  const stage = made("svg");
  const twice = [1, 2].map(x => ({ tag: "circle", key: "same", x }));
  for (const shapes of [twice, twice, []]) {
    paint(stage, shapes);
    assert.equal(stage.kids.length, shapes.length);
  }
  globalThis.document = document;
});

test("two leaders are told apart without colours", () => {
  const t = 1500;
  const claims = { event: "role.changed", old: "candidate", new: "leader", role: "leader", leader: "n2" };
  const state = told([...began, ...election, { ...claims, t, node: "n2", term: 2, commit: 0 }]).head;
  const view = { state, t, airborne: [], timer: () => null, pulse: null };
  const drawn = print(ring(view, layout(names, 740, 430)));
  assert.match(drawn, /n1: old leader, term 1.*\n(.*\n){4} *crown old/);
  assert.match(drawn, /n2: leader, term 2.*\n(.*\n){4} *crown\n/);
});

// Drawings as text: what is there, not where. `REWRITE=1 node --test tests/page` writes them again.
test("pictures", () => {
  const moments = {
    "votes fly": election.length - 4,
    "n1 leads": 3 + election.length - 1,
    "the write is on two of three": 3 + election.length + 5,
    "n1 is dead, n2 asks": all.length - 1,
  };
  const history = told(all);
  const pictures = Object.entries(moments).map(([title, index]) => {
    const shown = history.time.shown[index] + 200;
    const state = history.state(shown);
    const t = history.time.toReal(shown);
    const view = {
      state,
      t,
      airborne: history.airborne(shown),
      timer: node => history.timer(node, t),
      pulse: null,
    };
    const shapes = [
      ...ring(view, layout(names, 740, 430)),
      ...logs({ state, texts: history.texts, lost: lostAt(history, shown) }, { width: 500 }).shapes,
    ];
    return `== ${title}\n${print(shapes)}`;
  });
  pictures.push(
    `== timeline\n${print(timeline(history, [0, history.time.end], { width: 900, height: 150 }))}`,
  );
  const file = new URL("pictures.txt", import.meta.url);
  if (process.env.REWRITE || !existsSync(file)) writeFileSync(file, pictures.join("\n"));
  assert.equal(pictures.join("\n"), readFileSync(file, "utf8"));
});

test("nodes that applied different entries at one index are not said to agree", () => {
  const history = told(all);
  const state = structuredClone(history.head);
  const texts = new Map([[2, new Map().set(1, "x=new").set(2, "x=other")]]);
  const said = runs => {
    names.forEach((name, i) => {
      Object.assign(state.nodes[name], { up: true, last: 2, commit: 2, applied: 2, runs: runs(i) });
    });
    return print(logs({ state, texts, lost: [] }, { width: 500 }).shapes);
  };
  assert.match(
    said(i => [[1, i ? 2 : 1]]),
    /"n1: {2}x=new"[^]*"n2 n3.*: {2}x=other"/,
  );
  assert.match(
    said(i => (i ? [[1, 2]] : [])),
    /"all: /,
    "an unknown term is no difference",
  );
});

function print(shapes, depth = 0) {
  return shapes
    .map(shape => {
      const words = [
        shape.class ?? shape.tag,
        shape["aria-label"] && `(${shape["aria-label"]})`,
        shape.text && `"${shape.text}"`,
      ];
      return `${"  ".repeat(depth)}${words.filter(Boolean).join(" ").trim()}\n${shape.kids ? print(shape.kids, depth + 1) : ""}`;
    })
    .join("");
}

test("every text has its Chinese", () => {
  speak("zh-CN");
  const history = told([...all, ...write]);
  const sentences = history.events.map(say).filter(Boolean);
  assert.ok(
    sentences.length > 8 && sentences.every(text => /[\u4e00-\u9fff]/.test(text)),
    sentences.join("\n"),
  );
  speak("en");
  assert.equal(say(history.events[7 + 3]), "n1 leads term 1.");
  const page = readFileSync(new URL("../../zraft/web/page/index.html", import.meta.url), "utf8");
  const words = page.split("<body>")[1].match(/<[^>]*>[A-Z][a-z]+[^<]*</g);
  assert.deepEqual(
    words.filter(text => !text.includes("data-zh")),
    [],
  );
});

test("a live picture knows how far it is behind the cluster; a recording never is", () => {
  const history = told(all);
  const player = new Player(history, { live: true });
  player.seek(history.time.toShown(200.5));
  assert.ok(Math.abs(player.lag - (history.time.now - 200.5)) < 0.01, `${player.lag}`);
  player.now();
  assert.ok(player.lag < 1, `${player.lag}`);
  assert.equal(new Player(history).lag, 0);
});

test("the timeline is shaded until the last of several faults has ended", () => {
  const fault = (t, event, id) => ({ t, node: "sup", event, fault: id, rule: "disk-slow n1 5ms", links: [] });
  const edge = (...events) => {
    const history = told([...began, ...events, ...election]);
    const shapes = timeline(history, [0, history.time.end], { width: 900, height: 150 });
    const [band] = shapes.find(shape => shape.key === "faults").kids;
    return Math.round(Number(band.x) + Number(band.width));
  };
  const both = [fault(10, "fault.injected", "f1"), fault(20, "fault.injected", "f2")];
  const one = [...both, fault(30, "fault.cleared", "f1")];
  assert.equal(edge(...one), edge(...both));
  assert.ok(edge(...one, fault(40, "fault.cleared", "f2")) < edge(...both));
});
