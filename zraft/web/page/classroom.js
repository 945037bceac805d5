// Lessons and exercises in the playground. The URL selects the view: #lesson=NAME, #exercise=NAME, #lessons or
// #exercises for their lists, or none.

import { show, tidy } from "./app.js";
import { Course } from "./course.js";
import { Exercises } from "./exercises.js";
import { figure } from "./figure.js";
import { Lesson } from "./lesson.js";
import { logs } from "./logs.js";
import { paint } from "./paint.js";
import { Panel } from "./panel.js";
import { browserStorage } from "./preferences.js";
import { $, element } from "./screen.js";
import { pick } from "./language.js";

const VIEWS = ["lesson", "lessons", "exercise", "exercises"];
const LOOK = 2400; // ms for which something is highlighted

// `core`: see core.js · `lessons`, `tasks`: in their order · `fail(error)`
// `home(place)`: shows the playground, and returns it
export function openClassroom(core, lessons, tasks, home, fail) {
  const picture = new Picture();
  const panel = new Panel(new Course(lessons, browserStorage()), picture);
  const lesson = new Lesson(core, picture, panel);
  const exercises = new Exercises(tasks, browserStorage(), panel, picture);
  let isHome = false;
  let view; // the playground or the lesson, which has a `place`

  function follow(place) {
    const link = new URLSearchParams(location.hash.slice(1));
    const name = link.get("lesson");
    const about = lessons.find(one => one.name === name);
    const exercise = link.get("exercise");
    const task = tasks.find(one => one.name === exercise);
    lesson.stop();
    exercises.stop();
    document.body.classList.toggle("teaching", VIEWS.some(one => link.has(one)));
    document.body.classList.toggle("solving", Boolean(task));
    tidy();
    if (task) {
      isHome = false;
      view = undefined;
      exercises.open(task);
      return;
    }
    if (about) {
      isHome = false;
      view = lesson;
      panel.open(about);
      lesson
        .play(name, place)
        .then(isDone => isDone && panel.finish(about))
        .catch(error => {
          panel.bar.replaceChildren();
          fail(error);
        });
      return;
    }
    if (link.has("lessons") || name !== null) panel.list();
    if (name) panel.miss([`There is no lesson “${name}”. These are all:`, `没有“${name}”这门课程。全部课程如下：`]);
    if (link.has("exercises") || exercise !== null) exercises.list();
    if (exercise) panel.miss([`There is no exercise “${exercise}”. These are all:`, `没有“${exercise}”这道练习。全部练习如下：`]);
    if (isHome) return;
    isHome = true;
    document.body.classList.remove("measuring");
    view = home(place);
  }

  $("failure").after(panel.place);
  $("help").before(
    element("a", { className: "tolessons", href: "#lessons", text: pick(["Lessons", "课程"]) }),
    element("a", { className: "tolessons", href: "#exercises", text: pick(["Exercises", "练习"]) }),
  );
  addEventListener("hashchange", () => follow());
  addEventListener("storage", () => /^#(lessons|exercises)$/.test(location.hash) && follow()); // another tab
  // A change of the language loads the page again. Any other load begins anew.
  $("language").addEventListener("click", () => history.replaceState(view?.place, ""), { capture: true });
  follow(history.state ?? undefined);
  history.replaceState(null, "");
}

function drawing(name) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  made.setAttribute("class", name);
  return made;
}

// The picture of a lesson, shown instead of the playground.
class Picture {
  constructor() {
    this.figure = drawing("figure");
    $("stage").before(this.figure);
    addEventListener("resize", () => this.draw());
  }

  // A cluster with these nodes; or Figure 16, whose axis of time has these marks.
  begin(names, marks = [], more = {}) {
    const label = pick(["the production core, in this page", "真正的核心代码，就在此页面中"]);
    Object.assign(this, show({ names, label, short: pick(["lesson", "课程"]), can: {}, scripted: true, ...more }));
    document.body.classList.toggle("measuring", marks.length > 0);
    this.marks = marks;
    this.curves = new Map();
    this.draw();
  }

  // Three nodes that have done nothing yet.
  wait(greeting) {
    const names = ["n1", "n2", "n3"];
    this.begin(names, [], { greeting, short: pick(["exercise", "练习"]) });
    const state = { role: "follower", term: 0, commit: 0, applied: 0, last: 0 };
    this.history.add(names.map(node => ({ t: 0, event: "node.waiting", node, ...state })));
  }

  // The run of a wrong answer, at its end.
  replay({ names, events, marked, at }) {
    this.begin(names, [], { marked, short: pick(["exercise", "练习"]) });
    this.history.add(events);
    this.seek(at);
  }

  seek(t) {
    this.player.seek(this.history.time.toShown(t) + 0.01);
  }

  // Advance the picture to the latest event.
  add(events) {
    const { history, player } = this;
    const before = player.end;
    history.add(events);
    if (player.end === before) return;
    player.seek(before);
    player.play();
  }

  async arrive() {
    const { player } = this;
    while (player.at < player.end && player === this.player) await new Promise(requestAnimationFrame);
  }

  now() {
    this.player?.now();
  }

  // Highlight the logs. If there is no room for them, draw them in the text panel.
  look() {
    const { history, player } = this;
    const card = $("logs").closest(".card");
    card.classList.add("looked");
    setTimeout(() => card.classList.remove("looked"), LOOK);
    const copy = drawing("logs");
    const state = history.state(player.at);
    const { shapes, height } = logs({ state, texts: history.texts, lost: [] }, { width: 340, compact: true });
    copy.setAttribute("viewBox", `0 0 340 ${height}`);
    paint(copy, shapes);
    return copy;
  }

  // Show a curve of Figure 16, which may still grow.
  plot(step) {
    this.curves.set(step.text, step);
    this.draw();
  }

  draw() {
    const { width, height } = this.figure.getBoundingClientRect();
    if (width) paint(this.figure, figure([...this.curves.values()], this.marks, { width, height }));
  }
}
