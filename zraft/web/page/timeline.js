// The timeline: one lane for each node. Thickness is the role, colour the term.

import { byName } from "./history.js";
import { hue } from "./ring.js";
import { pick } from "./language.js";
import { faultName } from "./words.js";

const LEFT = 34;
const RIGHT = 12;
const TOP = 28;
const BOTTOM = 8;
export const SPAN = 45_000; // screen time that fits; longer histories scroll
export const NO_GHOST = { lanes: {}, until: 0 };
const THICK = { leader: 0.74, candidate: 0.44, "pre-candidate": 0.44, paused: 0.12, down: 0.05 };

// The visible range: the whole history, or a window around the playhead.
export function windowOf(first, end, shown, before) {
  if (end - first <= SPAN) return [first, end];
  if (shown > end - SPAN) return [end - SPAN, end];
  if (before && before[1] < end && shown >= before[0] && shown <= before[1]) return before;
  const from = Math.max(first, shown - SPAN / 2);
  return [from, from + SPAN];
}

export const xOf = (shown, [from, to], width) =>
  LEFT + ((shown - from) / (to - from)) * (width - LEFT - RIGHT);
export const shownAt = (x, [from, to], width) => from + ((x - LEFT) / (width - LEFT - RIGHT)) * (to - from);

// `known`: where the history ends. `ghost`: lanes of an abandoned branch, drawn as a shadow.
// `terms`: write each leader's term on its strip.
export function timeline(history, range, { width, height }, known = history.time.end, ghost = NO_GHOST, terms = false) {
  const names = Object.keys(history.head.nodes).sort(byName);
  const lane = (height - TOP - BOTTOM) / names.length;
  const x = shown => Math.min(width - RIGHT, Math.max(LEFT, xOf(shown, range, width)));
  const end = Math.min(range[1], known);
  const strips = (lanes, until, key) =>
    names.flatMap((name, i) =>
      (lanes[name] ?? []).flatMap((piece, k, all) => {
        const from = x(piece.at);
        const to = x(Math.min(until, all[k + 1]?.at ?? until));
        if (to - from < 0.4) return [];
        const thick = Math.max(1.5, (THICK[piece.role] ?? 0.2) * lane);
        const middle = { x: ((from + to) / 2).toFixed(1), y: (TOP + (i + 0.5) * lane + 4).toFixed(1) };
        const number = { tag: "text", key: `term ${name} ${piece.at}`, class: "reign", ...middle, text: `${piece.term}` };
        const isNumbered = terms && piece.role === "leader" && to - from > 7 * number.text.length;
        return [
          {
            tag: "rect",
            key: `${key}${name} ${piece.at}`,
            class: `strip ${piece.role} ${hue(piece.term)}`,
            x: from.toFixed(1),
            width: (to - from + 0.3).toFixed(1),
            y: (TOP + (i + 0.5) * lane - thick / 2).toFixed(1),
            height: thick.toFixed(1),
            rx: piece.role === "leader" ? 3 : 0,
          },
          ...(isNumbered ? [number] : []),
        ];
      }),
    );
  return [
    { tag: "g", key: "faults", kids: faults(history, [range[0], end], x, height) },
    { tag: "g", key: "ghost", class: "ghost", kids: strips(ghost.lanes, ghost.until, "ghost ") },
    { tag: "g", key: "lanes", kids: strips(history.lanes, end, "") },
    {
      tag: "g",
      key: "names",
      kids: names.map((name, i) => ({
        tag: "text",
        key: name,
        class: "lane",
        "font-size": Math.min(12, lane).toFixed(1),
        x: 0,
        y: (TOP + (i + 0.5) * lane + 4).toFixed(1),
        text: name,
      })),
    },
    { tag: "g", key: "flags", kids: flags(history, [range[0], end], x, width) },
  ];
}

function faults(history, [from, to], x, height) {
  const shapes = [];
  const active = new Set(); // the supervisor's faults; they may overlap
  let since;
  const shade = until => {
    if (until < from) return;
    shapes.push({
      tag: "rect",
      key: `${since}`,
      class: "fault",
      x: x(since).toFixed(1),
      width: (x(until) - x(since)).toFixed(1),
      y: TOP - 4,
      height: height - TOP + 2,
      rx: 6,
    });
  };
  for (const { at, event } of history.turns) {
    if (at > to) break;
    if (event.event === "fault.injected") {
      since ??= at;
      if (event.supervisor) active.add(event.fault);
    }
    if (event.event !== "fault.cleared") continue;
    active.delete(event.fault);
    if (!active.size && since !== undefined) {
      shade(at);
      since = undefined;
    }
  }
  if (since !== undefined) shade(to);
  return shapes;
}

// The newest flags first: older ones give way where there is no room.
function flags(history, [from, to], x, width) {
  const shapes = [];
  let free = width;
  for (let i = history.turns.length - 1; i >= 0 && history.turns[i].at >= from; i--) {
    const { at, event } = history.turns[i];
    const text = flagOf(event);
    const size = text.length * pick([6.4, 9]);
    const left = Math.min(x(at), width - RIGHT - size);
    if (!text || at > to || left + size + 10 > free) continue;
    free = left;
    const kind = event.new === "leader" ? "flag" : "flag bad";
    shapes.push({ tag: "text", key: `${at} text`, class: kind, x: left.toFixed(1), y: 11, text });
    shapes.push({
      tag: "line",
      key: `${at} line`,
      class: "pole",
      x1: x(at).toFixed(1),
      x2: x(at).toFixed(1),
      y1: 15,
      y2: TOP - 6,
    });
  }
  return shapes;
}

function flagOf(event) {
  const { name, node } = event;
  if (event.new === "leader") return pick([`${node} leads`, `${node} 领导`]);
  if (event.event === "process.paused") return pick([`${name} paused`, `${name} 暂停`]);
  if (event.event === "process.exited") {
    return event.signal
      ? pick([`${name} killed`, `${name} 被终止`])
      : pick([`${name} ended`, `${name} 结束`]);
  }
  if (event.event === "call.touched") return faultName(event.fault);
  if (event.event === "program.paused") return pick(["program paused", "程序暂停"]);
  if (event.event === "run.failed") return pick(["wrong", "错误"]);
  if (event.event !== "fault.injected") return "";
  return event.groups?.length > 1 ? pick(["split", "分裂"]) : pick(["fault", "故障"]);
}

export function playhead(shown, range, { width, height }) {
  const x = Math.min(width - RIGHT, Math.max(LEFT, xOf(shown, range, width))).toFixed(1);
  return [
    { tag: "line", key: "needle", class: "needle", x1: x, x2: x, y1: TOP - 10, y2: height - 2 },
    { tag: "circle", key: "head", class: "head", cx: x, cy: TOP - 10, r: 5 },
  ];
}
