// The history of events, and the cluster's state at any moment of it.
//
// Events are kept in stretches of 100, each with a copy of the state before it, so any moment is cheap.
// A history that grows for ever forgets whole stretches, which leaves gaps: see `forget`.

import { apply, cutLinks, freshState, isIncoming } from "./story.js";
import { search, Time } from "./time.js";
import { weigh } from "./words.js";

const STRETCH = 100; // events
const KEEP = 20_000; // the newest events, and as many older ones
const MOST_TEXTS = 2000;
const DRAWN = 100; // entries; more than the logs show
const OF_A_WRITE = ["entries.appended", "commit.advanced"];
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

  clear() {
    this.time = new Time(this.scale);
    this.events = [];
    this.taken = 0; // the number, `i`, of the next event
    this.room = 1.5 * KEEP; // with more events, it is time to forget
    this.ended = new Set(); // the nodes whose process has ended, until they are back
    this.turns = []; // events with a sentence
    this.lastStep = -Infinity; // the screen time of the newest turn that is more than a detail
    this.flights = [];
    this.open = new Map();
    this.lanes = {}; // node → when its role or term changed
    this.lost = []; // entries that were truncated
    this.untold = []; // when a busy node suppressed trace lines, and how many
    this.head = freshState(this.names);
    this.copies = []; // the state before each stretch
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
  }

  // Descriptions of entries: [index, term, text]. Index and term identify an entry.
  learn(entries) {
    for (const [index, term, text] of entries) {
      if (!this.texts.has(index)) this.texts.set(index, new Map());
      this.texts.get(index).set(term, text);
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
    event.i = this.taken++;
    if (event.i % STRETCH === 0) this.copies.push(structuredClone(this.head));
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
      pause: event.earlier ? 0 : PAUSES[weight] * haste, // a recording opens on all that it carries over
      notBefore: matters && flight ? flight.from + flightOf(event.kind) * haste : 0,
    });
    this.events.push(event);
    this.follow(event, at, flight, matters);
    apply(this.head, event);
    if (weight && matters) this.turns.push({ at, weight, event });
    if (weight > 1 && matters) this.lastStep = at;
    this.changeLane(event, at);
  }

  // Add the context that an event's sentence needs and its log line lacks.
  prepare(event) {
    if (event.event.startsWith("fault.")) event.supervisor = !this.head.nodes[event.node];
    if (event.supervisor) this.prepareFault(event);
    if (event.entries) {
      this.learn(event.entries.flatMap((row, i) => (row ? [[event.first_index + i, ...row]] : [])));
      event.terms ??= event.entries.every(Boolean) ? event.entries.map(row => [row[0], 1]) : undefined;
    }
  }

  // What a fault's beginning or end does to the network depends on the other faults.
  prepareFault(event) {
    const names = Object.keys(this.head.nodes);
    const { [event.fault]: own, ...others } = this.head.cuts;
    if (event.event === "fault.cleared") event.whole = Boolean(own?.length) && !Object.keys(others).length;
    if (event.event !== "fault.injected") return;
    const links = cutLinks(event);
    const splits = groupsOf(names, links).length > 1;
    event.groups = groupsOf(names, splits ? links.concat(...Object.values(others)) : links);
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
    const end = this.time.count(shown);
    const stretch = this.stretchAt(shown);
    if (this.shown?.stretch !== stretch || this.shown.done > end) {
      const state = structuredClone(this.copies[stretch] ?? this.head);
      this.shown = { stretch, done: stretch * STRETCH, state };
    }
    const { state } = this.shown;
    while (this.shown.done < end) apply(state, this.events[this.shown.done++]);
    return state;
  }

  stretchAt(shown) {
    return stretchOf(Math.max(0, this.time.count(shown) - 1));
  }

  // The screen time itself; or if it is forgotten, the next one that is not.
  known(shown) {
    const count = this.time.count(shown);
    const next = this.events[count];
    return next && next.i - 1 !== this.events[count - 1]?.i ? this.time.shown[count] : shown;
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

  // ----------------------------------------------------------------------------------- forgetting

  // Keep the memory bounded. Of the older events, those around turning points stay, and those around the
  // screen time `shown`, at which someone may be looking.
  forget(shown) {
    if (this.texts.size > 1.5 * MOST_TEXTS) this.forgetTexts(shown);
    if (this.events.length <= this.room) return;
    const kept = this.worthKeeping(shown);
    const staysAt = at => kept.has(this.stretchAt(at));
    const stays = (_, position) => kept.has(stretchOf(position));
    this.lost = this.lost.filter(lost => staysAt(lost.at));
    this.untold = this.untold.filter(([t]) => staysAt(this.time.toShown(t)));
    this.flights = this.flights.filter(flight => staysAt(flight.from));
    this.copies = this.copies.filter((_, stretch) => kept.has(stretch));
    this.events = this.events.filter(stays);
    this.time.keep(stays);
    const left = new Set(this.events);
    this.turns = this.turns.filter(turn => left.has(turn.event));
    this.shown = null;
    this.room = this.events.length + KEEP / 2;
  }

  // The stretches that stay. A neighbour may hold a cause, or a message that is still in flight.
  worthKeeping(shown) {
    const around = at => [-1, 0, 1].map(step => this.stretchAt(at) + step);
    const firstRecent = stretchOf(this.events.length - KEEP);
    const turning = this.turns.filter(turn => !OF_A_WRITE.includes(turn.event.event));
    const older = [...new Set(turning.flatMap(turn => around(turn.at)))].filter(one => one < firstRecent);
    const recent = [...this.copies.keys()].slice(firstRecent);
    return new Set([...older.slice(-KEEP / STRETCH), ...recent, ...around(shown)]);
  }

  forgetTexts(shown) {
    const ends = Object.values(this.state(shown).nodes).map(node => node.last);
    for (const index of [...this.texts.keys()].slice(0, -MOST_TEXTS)) {
      if (!ends.some(last => last - DRAWN < index && index <= last)) this.texts.delete(index);
    }
  }

  // Fork at a moment. Return the lanes of the old branch, for its shadow.
  cut(shown) {
    const { lanes, copies, flights } = this;
    const kept = this.events.slice(0, this.time.count(shown));
    this.clear();
    for (const [position, event] of kept.entries()) {
      // A gap may lie before a stretch.
      if (position % STRETCH === 0) Object.assign(this, { taken: event.i, head: copies[stretchOf(position)] });
      this.take(event);
    }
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

const stretchOf = position => Math.floor(position / STRETCH);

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
