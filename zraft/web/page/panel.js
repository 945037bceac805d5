// The lesson panel: scenes below each other, and a button to continue.
//
// A scene begins with its text, which moves to the top and stays there while what happens is added below it.

import { element } from "./screen.js";
import { failure, seen } from "./seen.js";
import { pick } from "./language.js";

const TEXTS = ["say", "ask"];

export class Panel {
  // `course`: see course.js · `picture`: now() jumps to the end, look() shows the logs and returns a drawing
  constructor(course, picture) {
    Object.assign(this, { course, picture });
    this.place = element("section", { id: "lesson", className: "card" });
    this.bar = element("div", { className: "bar" });
    addEventListener("keydown", event => this.press(event));
  }

  // All lessons, and which of them are finished.
  list() {
    const { course } = this;
    const rows = course.lessons.map(lesson => {
      const link = element(
        "a",
        { href: `#lesson=${lesson.name}` },
        element("span", { text: pick([lesson.title, lesson.title_zh]) }),
        element("small", { text: lesson.paper }),
      );
      return element("li", { className: course.done.has(lesson.name) ? "done" : "" }, link);
    });
    this.begin(
      "#",
      ["Back to the playground", "返回试验场"],
      ["Learn Raft by questions", "在提问中学习 Raft"],
    );
    this.script.append(element("ol", {}, ...rows));
    this.end();
  }

  open(lesson) {
    this.begin("#lessons", ["All lessons", "全部课程"], [lesson.title, lesson.title_zh]);
    const { lessons } = this.course;
    const number = lessons.indexOf(lesson) + 1;
    const paper = [`Raft paper ${lesson.paper}`, `Raft 论文 ${lesson.paper}`];
    const place = [`lesson ${number} of ${lessons.length}`, `第 ${number} 课，共 ${lessons.length} 课`];
    this.about.textContent = [paper, place].map(pick).join(" · ");
    this.bar.replaceChildren(element("span", { text: pick(["The core gets ready …", "核心正在准备 …"]) }));
  }

  begin(href, back, title) {
    Object.assign(this, { scene: undefined, question: undefined, before: undefined, drawing: null });
    this.about = element("small", {});
    this.line = element("i", {});
    this.script = element("div", { className: "script", role: "log", tabIndex: 0 });
    this.place.replaceChildren(
      element(
        "header",
        {},
        element("a", { className: "back", href, text: "‹", title: pick(back), ariaLabel: pick(back) }),
        element("h1", { text: pick(title) }, this.about),
      ),
      element("div", { className: "line" }, this.line),
      this.script,
      this.bar,
    );
  }

  // ------------------------------------------------------------------------------------- the steps

  // Show a step. Return the function that shows its result, once the picture has caught up.
  add(step) {
    const { kind, text } = step;
    const isText = TEXTS.includes(kind);
    if (!isText) {
      this.drawing = null;
      this.watch();
    } else if (!TEXTS.includes(this.before)) this.turn();
    this.before = kind;
    if (isText) this.put(element("p", { className: kind, text: pick([text, step.zh]) }));
    if (kind === "show") this.drawing = this.put(this.picture.look());
    if (kind === "wait") this.put(element("p", { className: "ran", text: `… ${text}` }));
    if (kind === "do" || kind === "do!") return this.run(step);
    return ["expect", "then"].includes(kind) && step.ok ? () => this.tell(step) : undefined;
  }

  // Begin another scene. What was shown last stays below its texts: they are about it.
  turn() {
    this.scene = this.script.appendChild(element("article", {}));
    if (this.drawing) this.scene.append(this.drawing);
    this.script.scrollTo({ top: this.scene.offsetTop });
  }

  put(row) {
    if (!this.scene) this.turn();
    this.scene.insertBefore(row, this.drawing);
    const { script } = this;
    const hidden = row.getBoundingClientRect().bottom + 16 - script.getBoundingClientRect().bottom;
    const top = Math.max(this.scene.offsetTop, script.scrollTop + hidden);
    if (top > script.scrollTop) script.scrollTo({ top });
    return row;
  }

  run(step) {
    const row = element("p", { className: "ran" }, element("code", { text: `zraft ${step.text}` }));
    this.put(row);
    const refused = failure(step);
    const text = refused || step.told;
    return () => text && row.append(element("span", { className: refused ? "no" : "", text }));
  }

  // The observed result, with the expectation behind it.
  tell(step) {
    const expected = element("code", { text: step.text });
    this.put(element("details", { className: "seen" }, element("summary", { text: seen(step) }), expected));
  }

  progress(part) {
    this.line.style.width = `${100 * part}%`;
  }

  // ------------------------------------------------------------------------------------ the reader

  // Wait until the user continues.
  read() {
    return new Promise(done => this.offer(pick(["Continue", "继续"]), done));
  }

  // Wait for an answer, and say whether it was the right one.
  choose({ choices, answer }) {
    this.bar.replaceChildren(element("span", { text: pick(["What do you think?", "你认为呢？"]) }));
    return new Promise(done => {
      const buttons = choices.map(({ key, en, zh }) =>
        element(
          "button",
          { value: key, onclick: () => decide(key) },
          element("kbd", { text: key }),
          pick([en, zh]),
        ),
      );
      const decide = key => {
        this.question = undefined;
        for (const button of buttons) {
          button.disabled = true;
          button.classList.toggle("right", button.value === answer);
          button.classList.toggle("wrong", button.value === key && key !== answer);
        }
        const words =
          key === answer
            ? ["Yes. Watch:", "对。请看："]
            : ["Not quite. Watch why:", "不完全对。看看为什么："];
        this.put(element("p", { className: "verdict", text: pick(words) }));
        done();
      };
      this.question = { keys: choices.map(choice => choice.key), decide };
      this.put(element("div", { className: "answers", role: "group" }, ...buttons));
    });
  }

  watch() {
    this.offer(pick(["Skip ahead", "跳过"]), () => this.picture.now(), "plain");
  }

  offer(text, onclick, className = "main") {
    this.bar.replaceChildren(element("button", { text, onclick, className }));
  }

  press(event) {
    if (event.ctrlKey || event.metaKey || event.altKey || !this.place.offsetParent) return;
    if (this.question?.keys.includes(event.key)) this.question.decide(event.key);
    else if (event.key === "Enter" && !event.target.closest("button, a, summary, textarea")) {
      this.bar.querySelector("button, a")?.click();
    }
  }

  // ---------------------------------------------------------------------------------------- the end

  fail(step) {
    this.put(
      element("p", {
        className: "ran no",
        text: pick([`This did not happen: ${step.text}`, `这没有发生：${step.text}`]),
      }),
    );
    this.end();
  }

  finish(lesson) {
    this.course.finish(lesson.name);
    const text = pick(["Read more about this idea", "进一步了解这个概念（英文）"]);
    const link = element("a", { href: `concepts/${lesson.page}.html`, target: "_blank", text });
    this.put(element("p", { className: "more" }, link));
    this.end();
  }

  // Offer what comes next.
  end() {
    const { finished, lessons, next } = this.course;
    const words = [`${finished} of ${lessons.length} finished`, `已完成 ${finished}/${lessons.length}`];
    const link = next
      ? { href: `#lesson=${next.name}`, text: pick([`Next: ${next.title}`, `下一课：${next.title_zh}`]) }
      : { href: "#", text: pick(["Back to the playground", "返回试验场"]) };
    this.bar.replaceChildren(
      element("span", { text: pick(words) }),
      element("a", { className: "main", ...link }),
    );
  }
}
