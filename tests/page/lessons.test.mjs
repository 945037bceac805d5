// Lessons without a browser and without Python: what waits for whom, what is kept, and Figure 16.

import assert from "node:assert/strict";
import test from "node:test";
import { Course } from "../../zraft/web/page/course.js";
import { figure } from "../../zraft/web/page/figure.js";
import { Lesson } from "../../zraft/web/page/lesson.js";

const kindsOf = "nodes let say do expect ask do say".split(" ");

// A stage where everything writes down what it does. What the reader or the picture waits for comes when
// `release` is called.
function stage(kinds, change = {}) {
  const told = [];
  const open = [];
  const wait = name => {
    told.push(name);
    return new Promise(resolve => open.push(resolve));
  };
  let next = 0;
  const core = {
    async call(name) {
      if (name === "lesson.open") return { kinds, marks: [] };
      const kind = kinds[next++];
      told.push(`core: ${kind}`);
      return { kind, ok: true, done: true, names: ["n1"], events: [], ...change[kind] };
    },
  };
  const picture = {
    begin: () => told.push("new cluster"),
    add: () => {},
    now: () => told.push("picture: now"),
    arrive: () => wait("picture arrives"),
  };
  const panel = {
    add: step => {
      told.push(`text: ${step.kind}`);
      return () => told.push(`seen: ${step.kind}`);
    },
    progress: () => {},
    read: () => wait("reader reads"),
    choose: () => wait("reader chooses"),
    fail: () => told.push("failed"),
  };
  const settle = () => new Promise(resolve => setImmediate(resolve));
  const release = async () => {
    open.shift()();
    await settle();
  };
  const lesson = new Lesson(core, picture, panel);
  return { lesson, told, open, release, settle };
}

test("a lesson waits for the picture, and then for the reader", async () => {
  const { lesson, told, open, release, settle } = stage(kindsOf);
  const played = lesson.play("any");
  await settle();
  while (open.length) await release();
  assert.equal(await played, true);
  const after = (first, second) => assert.ok(told.indexOf(first) < told.indexOf(second), told.join("\n"));
  assert.deepEqual(told.slice(0, 9), [
    "core: nodes",
    "new cluster",
    "text: nodes",
    "picture: now",
    "seen: nodes",
    "core: let",
    "text: let",
    "picture: now",
    "seen: let",
  ]);
  after("reader reads", "core: do");
  after("text: do", "seen: do");
  assert.equal(told[told.indexOf("seen: do") - 1], "picture arrives");
  assert.deepEqual(told.slice(told.indexOf("reader chooses")).slice(1, 3), ["reader reads", "core: do"]);
  assert.equal(told.at(-1), "seen: say", "nobody has to confirm the last text");
});

test("another lesson, or none, ends what still waits", async () => {
  const { lesson, told, release, settle } = stage(kindsOf);
  const played = lesson.play("any");
  await settle();
  lesson.stop();
  assert.equal(told.at(-1), "picture: now", "or it would wait for ever");
  const before = told.length;
  await release();
  assert.equal(await played, false);
  assert.equal(told.length, before, "nothing of it is told any more");
});

test("what does not come true ends the lesson, and it is not finished", async () => {
  const { lesson, told, open, release, settle } = stage(["nodes", "expect", "say"], {
    expect: { ok: false },
  });
  const played = lesson.play("any");
  await settle();
  while (open.length) await release();
  assert.equal(await played, false);
  assert.equal(told.at(-1), "failed");
});

test("a browser keeps which lessons are finished, and the next one is the first that is not", () => {
  const kept = new Map();
  const storage = { getItem: key => kept.get(key) ?? null, setItem: (key, value) => kept.set(key, value) };
  const lessons = ["start", "election", "terms"].map(name => ({ name }));
  const course = new Course(lessons, storage);
  assert.equal(course.next.name, "start");
  course.finish("start");
  course.finish("terms");
  const later = new Course(lessons, storage);
  assert.deepEqual([later.next.name, later.finished], ["election", 2]);
  later.finish("election");
  course.finish("terms"); // in the first tab again
  assert.equal(new Course(lessons, storage).next, undefined);
  for (const key of kept.keys()) kept.set(key, "{");
  assert.equal(new Course(lessons, storage).finished, 0);
  assert.equal(new Course(lessons, undefined).finished, 0);
});

test("Figure 16 stays within its picture, on a desk and on a phone", () => {
  const measured = (text, hint, line) => {
    const [low, high] = text.split("-").map(Number);
    return { text, done: true, line, fields: { hint, low_ms: low, high_ms: high, median_ms: 152.4 } };
  };
  const marks = [
    [0.2, "10 ms"],
    [1, "4 s"],
  ];
  const timeouts = ["150-150", "150-151", "150-155", "150-175", "150-200", "150-300"];
  const curves = timeouts.map(text =>
    measured(text, false, [
      [0.1, 0.5],
      [0.9, 1],
    ]),
  );
  for (const [width, height] of [
    [740, 748],
    [390, 390],
  ]) {
    const shapes = figure(curves, marks, { width, height });
    const numbers = shapes.filter(shape => shape.d).map(({ d }) => d.match(/[MHV][\d.]+/g));
    for (const number of numbers.flat()) {
      assert.ok(Number(number.slice(1)) <= (number[0] === "V" ? height : width), number);
    }
    const texts = shapes.filter(shape => shape.text);
    for (const { x, y, text } of texts) assert.ok(x > 0 && x <= width && y > 0 && y <= height, text);
    const places = texts.map(({ x, y }) => `${x} ${y}`);
    assert.equal(new Set(places).size, places.length, "no text stands on another one");
  }
  const later = figure([...curves, measured("150-300 hint", true, [[0.1, 1]])], marks, {
    width: 740,
    height: 748,
  });
  assert.equal(later.filter(shape => shape.class === "curve old").length, 6);
});
