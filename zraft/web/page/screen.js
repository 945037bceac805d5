// Renders one moment of a history. It reads the playhead and changes nothing but the page.

import { Calls } from "./calls.js";
import { hue, layout, leaderOf, ring } from "./ring.js";
import { logs, lostAt } from "./logs.js";
import { paint } from "./paint.js";
import { path } from "./path.js";
import { NO_GHOST, playhead, SPAN, timeline, windowOf } from "./timeline.js";
import { pick } from "./language.js";
import { say } from "./words.js";
import { why } from "./why.js";

const PULSE = 1500; // a calm heartbeat flies for half of this
const REBUILD = 200; // ms between redraws of a live timeline
const SPEAK = 2000; // a screen reader gets at most one sentence in this time
const MOST_UNSAID = 4; // queued sentences; older ones are dropped
const MOST_ROWS = 400;
const CALM = 4000; // ms without a significant event
const SWIFT = 3; // times slower than reality; from there on heartbeats can be followed

export const $ = id => document.getElementById(id);

export function element(tag, { text, ...properties }, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  if (text !== undefined) made.textContent = text;
  made.append(...children);
  return made;
}

function setText(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

export class Screen {
  constructor(source, history, player) {
    Object.assign(this, { source, history, player });
    this.ghost = NO_GHOST; // the last abandoned branch
    this.explained = null; // unlike undefined, this differs from every moment
    this.forget();
    this.pulse = 0;
    this.spoken = -SPEAK; // when a sentence was spoken, and the screen time of its event
    this.heard = -1;
    if (source.total_calls) this.calls = new Calls(this, { $, element, clock: t => this.clock(t), forget: () => this.forget() });
  }

  // Redraw everything in the next frame.
  forget() {
    this.key = this.strips = this.place = undefined;
  }

  draw(passed) {
    const { history, player } = this;
    this.pulse = (this.pulse + passed) % PULSE;
    const t = history.time.toReal(player.at);
    const state = history.state(player.at);
    const lost = lostAt(history, player.at);
    this.drawRing(state, t);
    this.drawTimeline();
    this.calls?.draw(t);
    setText("clock", this.clock(t));
    setText("pace", `${player.pace}×`);
    this.drawLag();
    document.body.classList.toggle("playing", player.running);
    this.speak();
    const calm = this.calm(state, t);
    const key = [
      calm?.i,
      history.shown.done,
      history.texts.size,
      lost.length,
      $("logs").parentElement.clientWidth,
      innerHeight,
      player.event?.i,
      player.isAtEnd,
    ].join();
    if (key === this.key) return;
    this.key = key;
    this.drawLogs(state, lost);
    this.drawFacts(state);
    this.drawSentence(calm);
  }

  drawRing(state, t) {
    const { history, player } = this;
    const { width, height } = $("stage").getBoundingClientRect();
    const names = Object.keys(state.nodes);
    const key = [names, width, height].join();
    if (this.place?.key !== key) this.place = { key, ...layout(names, width, height) };
    const airborne = history.airborne(player.at);
    const calm = player.isNow && !player.still && !airborne.length && this.pulse < PULSE / 2;
    const view = {
      state,
      t,
      airborne,
      still: player.still,
      timer: node => history.timer(node, t),
      pulse: calm ? this.pulse / (PULSE / 2) : null,
      swift: player.running && (player.isNow || history.time.pace(player.at) < SWIFT),
    };
    paint($("stage"), ring(view, this.place));
  }

  drawTimeline() {
    const { history, player, ghost } = this;
    const size = $("timeline").getBoundingClientRect();
    if (!size.width) return; // there is no room for it
    const first = history.time.shown[0];
    const room = player.grows ? Math.max(player.end, ghost.until, first + SPAN) : player.end;
    const range = windowOf(first, Math.max(room, first + 1), player.at, this.range);
    const key = [range, size.width, size.height, history.events.length, player.end].join();
    const grows = player.live || player.grows;
    if (this.strips !== key && !(this.strips && grows && performance.now() - this.built < REBUILD)) {
      this.strips = key;
      this.built = performance.now();
      this.range = range;
      paint($("strips"), timeline(history, range, size, player.end, ghost, this.source.terms));
    }
    paint($("playhead"), playhead(player.at, this.range, size));
    const end = history.time.end || 1;
    $("timeline").setAttribute("aria-valuenow", ((100 * player.at) / end).toFixed(0));
    $("timeline").setAttribute("aria-valuetext", $("clock").textContent);
  }

  // The picture may show a leader that the cluster lost long ago, so the page says how old it is.
  drawLag() {
    const seconds = Math.floor(this.player.lag / 1000);
    setText("lag", seconds ? pick([`${seconds} s behind`, `落后 ${seconds} 秒`]) : "");
  }

  drawLogs(state, lost) {
    const width = $("logs").parentElement.clientWidth - 32;
    const { shapes, height } = logs(
      { state, texts: this.history.texts, lost, marked: this.source.marked },
      { width, compact: innerWidth <= 900 || innerHeight <= 700 },
    );
    $("logs").setAttribute("height", height);
    paint($("logs"), shapes);
  }

  drawFacts(state) {
    const { history, player } = this;
    const nodes = Object.values(state.nodes);
    const up = nodes.filter(node => node.up).length;
    const of = pick([` of ${nodes.length} up`, ` / ${nodes.length} 在运行`]);
    $("up").replaceChildren(element("strong", { text: up }), of);
    $("committed").replaceChildren(
      pick(["committed ", "已提交 "]),
      element("strong", { text: Math.max(...nodes.map(node => node.commit)) }),
    );
    const slower = this.source.scale || (player.isAtEnd ? 1 : history.time.pace(player.at));
    const times = round(slower > 1 ? slower : 1 / slower);
    const words =
      slower > 1 ? [`${times}× slower`, `慢 ${times} 倍`] : [`${times}× faster`, `快 ${times} 倍`];
    const missing = history.missing(history.time.toReal(player.at));
    if (missing) words.splice(0, 2, `${missing} messages not shown`, `${missing} 条消息未显示`);
    $("speed").textContent = missing || times > 1 ? pick(words) : "";
  }

  // When the cluster is idle, show the leader instead of the last event.
  calm(state, t) {
    const told = this.history.told(this.player.at);
    if (!this.player.isNow || !told || t - told.event.t < CALM) return null;
    const leader = leaderOf(Object.values(state.nodes))?.name;
    return this.history.turns.findLast(({ event }) => event.new === "leader" && event.node === leader)?.event;
  }

  drawSentence(calm) {
    const { history, player } = this;
    const event = player.event ?? calm ?? history.told(player.at)?.event;
    $("sentence").textContent = event ? say(event) || event.event : (this.source.greeting ?? "");
    $("moment").textContent = event ? `${this.clock(event.t)} · ${event.event}` : "";
    const result = player.event ?? calm ?? history.told(player.at, 2)?.event ?? event;
    if (result !== this.explained) this.explain(result);
    if (!$("text").hidden) this.drawText();
  }

  // Screen readers get the significant events one after another, each with the time to speak it.
  speak() {
    if (performance.now() - this.spoken < SPEAK) return;
    const next = this.unsaid();
    if (!next) return;
    this.spoken = performance.now();
    this.heard = next.at;
    $("spoken").textContent = say(next.event) || next.event.event;
  }

  unsaid() {
    const { history, player } = this;
    const { at, event } = player;
    if (event) return at === this.heard ? null : { at, event };
    if (at < this.heard) this.heard = at; // the user went back
    const turns = history.turns.slice(history.turnsUntil(this.heard), history.turnsUntil(at));
    return turns.filter(turn => turn.weight > 1).slice(-MOST_UNSAID)[0];
  }

  explain(event) {
    this.explained = event;
    const steps = event ? path(this.history, event) : [];
    const chain = steps.length || !event ? steps : why(this.history, event);
    const question = steps.length ? ["The path of this write", "这次写入的路径"] : ["Why?", "为什么？"];
    $("question").textContent = pick(question);
    const hadFocus = $("causes").contains(document.activeElement);
    $("causes").replaceChildren(
      ...chain.map((cause, i) => {
        const before = chain[0].t - cause.t;
        const ago = `${before < 0 ? "+" : "−"}${Math.abs(before).toFixed(Math.abs(before) < 20 ? 1 : 0)} ms`;
        const button = element(
          "button",
          { onclick: () => this.player.show(cause) },
          element("span", { text: say(cause) || cause.event }),
          element("time", { text: i ? ago : this.clock(cause.t) }),
        );
        return element("li", { className: `${hue(cause.term)}${cause === event ? " now" : ""}` }, button);
      }),
    );
    if (hadFocus) $("causes").querySelector(".now button")?.focus();
  }

  drawText() {
    const { history, player } = this;
    const count = history.turnsUntil(player.at);
    const rows = history.turns.slice(Math.max(0, count - MOST_ROWS), count);
    $("text").replaceChildren(
      ...rows.map(({ event }) =>
        element("li", {}, element("time", { text: this.clock(event.t) }), say(event)),
      ),
    );
    $("text").lastChild?.scrollIntoView({ block: "end" });
  }

  // Real processes have a time of day; everything else counts from its beginning.
  clock(t) {
    if (this.source.live) {
      const moment = new Date(this.source.began_ms + t);
      return `${moment.toTimeString().slice(0, 8)}.${String(moment.getMilliseconds()).padStart(3, "0")}`;
    }
    return t < 100_000 ? `${t.toFixed(t < 1000 ? 1 : 0)} ms` : `${(t / 1000).toFixed(1)} s`;
  }
}

function round(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return Math.round(value / unit) * unit;
}
