// The history of events, and the cluster's state at any moment of it.
//
// A copy of the state every 200 events makes each moment cheap: the nearest copy before it, and at most
// 200 events. The newest 20,000 events are kept.

import { apply, cutLinks, freshState, isIncoming } from "./story.js";
import { search, Time } from "./time.js";
import { weigh } from "./words.js";

const COPY_EVERY = 200;
const KEEP = 20_000;
const MOST_TEXTS = 2000;
const CALM = 400; // ms without a write, after which the next write is significant
const BACKGROUND = /^(|lease|lock|election|queue|txn|compact)$/; // what recipes write all the time
const QUIET = 5000; // ms without a write, after which even such a write is significant
const SCENE = 60; // ms after a significant event in which every message is drawn
const ELECTION = 2000; // ms in which the votes of an election matter
const MOST = 150; // messages of a scene: under load there are thousands
const FLIGHT = { RequestVote: 560, RequestVoteResponse: 520, AppendEntriesResponse: 380 };
const flightOf = kind => FLIGHT[kind] ?? 480; // ms on the screen
const PAUSES = [20, 100, 420, 700]; // by weight

export class History {
  // `scripted`: someone has chosen each write, so none is routine.
  constructor(names, { scale = 0, scripted = false } = {}) {
    this.names = names;
    this.scale = scale;
    this.scripted = scripted;
    this.texts = new Map(); // index → term → what the entry says
    this.beats = {}; // node → times of the heartbeats that changed nothing else
    this.clear();
  }

  // Reset; `gone`: how many older events were discarded, and `state`: the state after them.
  clear(gone = 0, state = freshState(this.names)) {
    this.time = new Time(this.scale);
    this.events = [];
    this.gone = gone;
    this.ended = new Set(); // the nodes whose process has ended, until they are back
    this.turns = []; // events with a sentence
    this.lastStep = -Infinity; // the screen time of the newest turn that is more than a detail
    this.flights = [];
    this.open = new Map();
    this.lanes = {}; // node → when its role or term changed
    this.lost = []; // entries that were truncated
    this.untold = []; // when a busy node suppressed trace lines, and how many
    this.head = state;
    this.copies = [[gone, structuredClone(state)]];
    this.shown = null;
    this.scene = { until: -1, left: 0, write: -Infinity, named: -Infinity, votes: -1, rounds: 0 };
    this.rounds = new Map(); // (candidate, term) → when it first requested votes
  }

  add(events) {
    for (const event of events) {
      if (event.event === "entries.read") this.learn(event.entries);
      else if (event.event === "time.passed") this.time.now = event.t;
      else if (event.heartbeat && event.role === undefined) this.beat(event);
      else this.take(event);
    }
    if (this.events.length > KEEP * 1.5) this.forget(this.events.length - KEEP);
  }

  // Descriptions of entries: [index, term, text]. Index and term identify an entry.
  learn(entries) {
    for (const [index, term, text] of entries) {
      if (!this.texts.has(index)) this.texts.set(index, new Map());
      this.texts.get(index).set(term, text);
      if (this.texts.size > MOST_TEXTS) this.texts.delete(this.texts.keys().next().value);
    }
  }

  beat({ node, t, due_ms }) {
    const beats = (this.beats[node] ??= { at: [], due: [] });
    beats.at.push(t);
    beats.due.push(due_ms);
    if (beats.at.length > KEEP) for (const list of Object.values(beats)) list.splice(0, KEEP / 2);
    this.time.now = Math.max(this.time.now, t);
  }

  take(event) {
    if (event.event === "trace.suppressed") {
      this.untold.push([event.t, event.count]);
      if (!event.role) return; // else it may be the only line with the node's state after a burst
    }
    event.i = this.gone + this.events.length;
    this.prepare(event);
    const flight = this.arrival(event);
    if (["process.exited", "node.unreachable"].includes(event.event)) this.ended.add(event.name);
    // A first start is a detail. A return is a step, or the node's end would remain the last word.
    const isBack = event.event === "node.ready" && this.ended.delete(event.node);
    const weight = isBack ? 2 : weigh(event);
    const matters = this.matters(event, weight);
    const haste = Math.max(0.3, Math.min(1, 1.3 - this.scene.rounds / 10)); // repeated elections play faster
    const at = this.time.place(event.t, {
      matters,
      pause: PAUSES[weight] * haste,
      notBefore: matters && flight ? flight.from + flightOf(event.kind) * haste : 0,
    });
    this.events.push(event);
    this.follow(event, at, flight, matters);
    apply(this.head, event);
    if (this.events.length % COPY_EVERY === 0) this.copies.push([event.i + 1, structuredClone(this.head)]);
    if (weight && matters) this.turns.push({ at, weight, event });
    if (weight > 1 && matters) this.lastStep = at;
    this.changeLane(event, at);
  }

  // Add the context that an event's sentence needs and its log line lacks.
  prepare(event) {
    if (event.event.startsWith("fault.")) {
      event.supervisor = !this.head.nodes[event.node];
      if (event.supervisor && event.event === "fault.injected") {
        event.groups = groupsOf(Object.keys(this.head.nodes), cutLinks(event));
      }
    }
    if (event.entries) {
      this.learn(event.entries.flatMap((row, i) => (row ? [[event.first_index + i, ...row]] : [])));
      event.terms ??= event.entries.every(Boolean) ? event.entries.map(row => [row[0], 1]) : undefined;
    }
  }

  // Whether an event gets screen time. Repetitive events pass quickly.
  matters(event, weight) {
    const { scene } = this;
    const { event: kind, t } = event;
    const calm = kind === "entries.appended" && event.peer === event.node && this.standsOut(event);
    const round = roundOf(event);
    if (round) {
      if (!this.rounds.has(round)) {
        this.rounds.set(round, t);
        scene.votes = t + ELECTION;
        scene.rounds += 1;
      }
      if (t - this.rounds.get(round) > SCENE) return false;
    }
    if (event.new === "leader") scene.rounds = 0;
    const opens = weight > 1 || calm;
    if (opens) Object.assign(scene, { until: t + SCENE, left: MOST });
    if (opens) return true;
    if (event.kind?.startsWith("RequestVote") || /^(vote|election)/.test(kind)) return t <= scene.votes;
    const partOf = /^(rpc|entries|commit|peer\.down|node\.ready)/.test(kind) && !event.heartbeat;
    return partOf && t <= scene.until && scene.left-- > 0;
  }

  // Whether a leader's write follows a pause. Background writes do not end the pause for the others.
  standsOut({ t, term, last_index: index }) {
    const { scene } = this;
    const isNamed = !BACKGROUND.test(this.texts.get(index)?.get(term) ?? "unknown");
    const isAlone = isNamed ? t - scene.named > CALM : t - scene.write > QUIET;
    scene.write = t;
    if (isNamed) scene.named = t;
    return isAlone || this.scripted;
  }

  // ------------------------------------------------------------------------------------ messages

  // A send and its receive have kind, epoch and frame_seq in common.
  arrival(event) {
    if (event.event !== "rpc.received") return undefined;
    const key = linkOf(event.peer, event.node, event);
    const flight = this.open.get(key);
    this.open.delete(key);
    return flight;
  }

  follow(event, at, flight, matters) {
    if (flight) {
      flight.to = at;
      flight.ok ??= event.ok;
      if (event.kind === "RequestVoteResponse") flight.ok ??= this.head.nodes[flight.src]?.said[flight.dst];
    }
    const isNew = event.kind && /^rpc.(sent|dropped)$/.test(event.event);
    if (isNew && (matters || this.scale)) this.launch(event, at);
    if (event.event === "entries.truncated") {
      const { name, last, runs } = this.head.nodes[event.node];
      this.lost.push({ at, name, last, runs: [...runs], first: event.first_index });
    }
  }

  launch(event, at) {
    const dropped = event.event === "rpc.dropped";
    const [src, dst] = isIncoming(event) ? [event.peer, event.node] : [event.node, event.peer];
    const key = linkOf(src, dst, event);
    const known = dropped && event.frame_seq !== undefined && this.open.get(key);
    if (known) {
      known.lost = true;
      known.to = at + FLIGHT.RequestVote;
      if (this.scale && at > known.from) this.stop(known, at, event.reason);
      return;
    }
    const { kind, heartbeat, ok, pre_vote: first, message_term: term, count } = event;
    const flight = { key, kind, src, dst, heartbeat, ok, first, count, from: at, to: undefined, lost: dropped };
    flight.term = term ?? this.head.nodes[src]?.term ?? 0;
    if (dropped) flight.to = at + FLIGHT.RequestVote;
    else this.open.set(key, flight);
    this.flights.push(flight);
    if (this.open.size > KEEP) this.open.clear(); // messages whose arrival was never traced
  }

  // A lost message stops where it is, or just before a node that is down.
  stop(flight, at, reason) {
    const due = reason === "down" ? at : (flight.due ?? flight.from + FLIGHT.RequestVote);
    Object.assign(flight, { stops: at, reach: Math.min(1, (at - flight.from) / (due - flight.from)) });
  }

  // Messages in flight, each with its progress `part`, from 0 to 1.
  airborne(shown) {
    const found = [];
    for (let i = this.flights.length - 1; i >= 0 && this.flights[i].from > shown - 6000; i--) {
      const flight = this.flights[i];
      const to = flight.to ?? flight.from + 2 * flightOf(flight.kind);
      if (flight.from <= shown && shown < to) {
        const part = (shown - flight.from) / (to - flight.from);
        found.push(flight.stops === undefined ? { ...flight, part } : { ...flight, ...stopping(flight, shown) });
      }
    }
    return found;
  }

  // -------------------------------------------------------------------------------------- moments

  // The state at a screen time. The caller must not modify it.
  state(shown) {
    return this.stateAfter(this.gone + this.time.count(shown));
  }

  stateAfter(end) {
    if (!this.shown || this.shown.done > end) {
      const [done, state] = this.copies.findLast(copy => copy[0] <= end) ?? this.copies[0];
      this.shown = { done, state: structuredClone(state) };
    }
    const { state } = this.shown;
    while (this.shown.done < end) apply(state, this.events[this.shown.done++ - this.gone]);
    return state;
  }

  // A node's last contact with its leader, from the heartbeats or the state.
  timer(node, t) {
    const beats = this.beats[node.name];
    const count = beats ? search(beats.at, t) : 0;
    const from = count ? beats.at[count - 1] : -Infinity;
    if (node.timer && node.timer.from >= from) return node.timer;
    return count ? { from, for: beats.due[count - 1] } : null;
  }

  // The sentence to show at a moment: the most important of the recent ones.
  told(shown, atLeast = 1) {
    let best;
    for (let i = this.turnsUntil(shown) - 1; i >= 0; i--) {
      const turn = this.turns[i];
      if (best && turn.at < shown - 1100) break;
      if (turn.weight >= atLeast && (!best || turn.weight > best.weight)) best = turn;
    }
    return best;
  }

  // How many messages of the last second the nodes did not trace.
  missing(t) {
    const recent = this.untold.filter(([at]) => at > t - 1500 && at <= t);
    return recent.reduce((sum, [, count]) => sum + count, 0);
  }

  turnsUntil(shown) {
    let low = 0;
    let high = this.turns.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.turns[middle].at <= shown) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  // A lane has a new piece when the role or the term of a node changes: a few in an hour.
  changeLane(event, at) {
    const names = event.role ? [event.node] : event.name ? [event.name] : [];
    for (const name of names) {
      const node = this.head.nodes[name];
      if (!node) continue;
      const lane = (this.lanes[name] ??= []);
      const role = !node.up ? "down" : node.paused ? "paused" : node.role;
      const last = lane.at(-1);
      if (!last || last.role !== role || last.term !== node.term) lane.push({ at, role, term: node.term });
    }
  }

  forget(count) {
    const start = structuredClone(this.stateAfter(this.gone + count));
    const first = this.time.shown[count];
    this.events.splice(0, count);
    this.time.forget(count);
    this.gone += count;
    this.copies = [[this.gone, start], ...this.copies.filter(copy => copy[0] > this.gone)];
    this.turns = this.turns.filter(turn => turn.at >= first);
    this.lost = this.lost.filter(lost => lost.at >= first);
    this.untold = this.untold.filter(([at]) => at >= this.time.real[0]);
    this.flights = this.flights.filter(flight => flight.from >= first);
  }

  // Fork at a moment. Return the lanes of the old branch, for its shadow.
  cut(shown) {
    const { lanes, copies, flights } = this;
    const kept = this.events.slice(0, this.time.count(shown));
    this.clear(...copies[0]);
    this.add(kept);
    const due = new Map(flights.map(flight => [flight.key, flight.to]));
    for (const [key, flight] of this.open) flight.due = due.get(key);
    return lanes;
  }
}

// The position and fading of a lost message: it begins to fade when `part` is 0.55.
function stopping({ from, to, stops, reach }, shown) {
  const way = reach * Math.min(1, (shown - from) / (stops - from));
  return { way, part: shown < stops ? 0 : 0.56 + (0.44 * (shown - stops)) / (to - stops) };
}

const linkOf = (from, to, event) => `${from}>${to} ${event.kind} ${event.epoch ?? 0} ${event.frame_seq}`;

// The candidate and term of a vote or pre-vote. Its requests may be logged before the election's start.
function roundOf({ event, kind, node, role, term, pre_vote: preVote }) {
  if (event === "election.started") return `${node} ${term} ${preVote}`;
  if (kind !== "RequestVote" || event === "rpc.received") return "";
  const first = role === "pre-candidate";
  return `${node} ${first ? term + 1 : term} ${first}`;
}

// The groups of nodes that can still reach each other when these links are cut.
function groupsOf(names, links) {
  const cut = new Set(links.map(([a, b]) => `${a}>${b}`));
  const groups = [];
  for (const name of names) {
    const mine = groups.filter(group =>
      group.some(o => !cut.has(`${o}>${name}`) && !cut.has(`${name}>${o}`)),
    );
    const joined = [...mine.flat(), name];
    groups.splice(0, groups.length, ...groups.filter(group => !mine.includes(group)), joined);
  }
  return groups.map(group => group.sort(byName)).sort((a, b) => byName(a[0], b[0]));
}

export const byName = (a, b) => a.localeCompare(b, "en", { numeric: true });
