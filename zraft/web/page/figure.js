// Figure 16 of the paper as a list of shapes: time on the x axis, the share of finished elections on the y
// axis.

import { pick } from "./language.js";

const LEFT = 56;
const BOTTOM = 62;
const ROW = 24;

// `curves`: steps of the kind `measure`, with their lines from 0 to 1 · `marks`: [place, text] on the axis of time
export function figure(curves, marks, { width, height }) {
  const isNarrow = width < 560; // then the names stand above the lines, in two columns
  const right = isNarrow ? 20 : 200;
  const top = isNarrow ? 132 : 76;
  const across = x => +(LEFT + x * (width - LEFT - right)).toFixed(1);
  const up = y => +(height - BOTTOM - y * (height - top - BOTTOM)).toFixed(1);
  const hinted = curves.some(curve => curve.fields.hint);
  const title = hinted
    ? ["The same, but nodes notice the crash", "同样的测量，但节点会发现崩溃"]
    : ["Elections that are over after a crash", "崩溃之后，已经结束的选举"];
  const line = (key, d) => ({ tag: "path", key, class: "grid", d });
  const text = (key, name, x, y, words) => ({ tag: "text", key, class: name, x, y, text: words });
  const placeOf = i =>
    isNarrow
      ? [LEFT + (i > 2 ? across(0.5) - LEFT : 0), 64 + (i % 3) * 20]
      : [width - right + 24, top + 6 + i * ROW];
  const newest = curves.filter(curve => curve.fields.hint === hinted);
  return [
    text("title", "title", LEFT, 40, pick(title)),
    ...[0, 0.25, 0.5, 0.75, 1].flatMap(share => [
      line(`share ${share}`, `M${across(0)} ${up(share)}H${across(1)}`),
      text(`${share}`, "share", LEFT - 10, up(share) + 4, `${share * 100}%`),
    ]),
    ...marks.flatMap(([x, words]) => [
      line(`time ${words}`, `M${across(x)} ${up(0)}V${up(1)}`),
      text(words, "time", across(x), up(0) + 20, words),
    ]),
    text("axis", "time", across(0.5), up(0) + 42, pick(["time without a leader", "没有领导者的时间"])),
    ...curves.map(curve => rising(curve, newest, across, up)),
    ...newest.flatMap((curve, i) => named(curve, i, ...placeOf(i), isNarrow ? 134 : 156)),
  ];
}

function rising(curve, newest, across, up) {
  const i = newest.indexOf(curve);
  const path = curve.line.map(([x, y]) => `H${across(x)}V${up(y)}`).join("");
  return {
    tag: "path",
    key: `curve ${curve.text}`,
    class: i < 0 ? "curve old" : `curve t${i + 1}`,
    d: `M${across(0)} ${up(0)}${path}${curve.done ? `H${across(1)}` : ""}`,
  };
}

// The timeouts of a line, and the median of its elections.
function named({ text, fields, done }, i, x, y, room) {
  const median = fields.median_ms === null ? "–" : `${Math.round(fields.median_ms)} ms`;
  return [
    { tag: "path", key: `swatch ${text}`, class: `curve t${i + 1}`, d: `M${x} ${y - 4}h14` },
    {
      tag: "text",
      key: `name ${text}`,
      class: "range",
      x: x + 22,
      y,
      text: `${fields.low_ms}–${fields.high_ms} ms`,
    },
    { tag: "text", key: `median ${text}`, class: "median", x: x + room, y, text: done ? median : "…" },
  ];
}
