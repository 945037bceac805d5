// The lesson panel: scenes below each other, and a button to continue.
//
// A scene begins with its text, which moves to the top and stays there while what happens is added below it.
// The panel never scrolls past a text by itself: what does not fit waits behind the button "More".

import { isForPage } from "./keys.js";
import { element } from "./screen.js";
import { failure, seen } from "./seen.js";
import { pick } from "./language.js";

const TEXTS = ["say", "ask"];
const AIR = 8; // px between the panel's edge and a row that is scrolled to
const PADDING = 18; // px at the end of a scene
const OVERLAP = 48; // px of a text that stay in view, if it is higher than the panel

export class Panel {
  // `course`: see course.js · `picture`: now() jumps to the end, look() shows the logs and returns a drawing
  constructor(course, picture) {
    Object.assign(this, { course, picture });
    this.place = element("section", { id: "lesson", className: "card" });
    this.bar = element("div", { className: "bar" });
    const more = element("button", { text: pick(["More ↓", "往下看 ↓"]), className: "main", onclick: () => this.page() });
    this.more = element("div", { className: "bar below", hidden: true }, more);
    this.sizes = new ResizeObserver(() => this.offerMore());
    addEventListener("keydown", event => this.press(event));
    // A click replaces its button, so the second half of a double click would press the next one.
    for (const bar of [this.bar, this.more]) bar.addEventListener("click", ignoreSecond, { capture: true });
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
    Object.assign(this, { scene: undefined, question: undefined, before: undefined, drawing: null, top: 0 });
    this.about = element("small", {});
    this.line = element("i", {});
    this.script = element("div", { className: "script", role: "log", tabIndex: 0 });
    this.script.onscrollend = () => {
      this.top = this.script.scrollTop;
      this.offerMore();
    };
    this.sizes.disconnect();
    this.sizes.observe(this.script);
    this.offerMore();
    this.place.replaceChildren(
      element(
        "header",
        {},
        element("a", { className: "back", href, text: "‹", title: pick(back), ariaLabel: pick(back) }),
        element("h1", { text: pick(title) }, this.about),
      ),
      element("div", { className: "line" }, this.line),
      this.script,
      element("div", { className: "bars" }, this.more, this.bar),
    );
  }

  // Say above a list that a link names something that is not in it.
  miss(words) {
    this.script.prepend(element("p", { className: "missing", role: "alert", text: pick(words) }));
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
    if (kind === "ask") this.drawing = null; // it belongs to the setup, above the question
    if (isText) this.put(element("p", { className: kind, text: pick([text, step.zh]) }));
    if (kind === "show") this.drawing = this.follow(this.picture.look());
    if (kind === "wait") this.follow(element("p", { className: "ran", text: `… ${text}` }));
    if (kind === "do" || kind === "do!") return this.run(step);
    return ["expect", "then"].includes(kind) && step.ok ? () => this.tell(step) : undefined;
  }

  // Begin another scene. What was shown last stays below its texts: they are about it.
  turn() {
    this.scene = this.script.appendChild(element("article", {}));
    if (this.drawing) this.scene.append(this.drawing);
    this.scroll(this.scene.offsetTop);
  }

  put(row) {
    if (!this.scene) this.turn();
    this.scene.insertBefore(row, this.drawing);
    this.offerMore();
    return row;
  }

  // Add a row, and bring it into view. Only for what happens after the reader has gone on.
  follow(row) {
    this.put(row);
    this.scroll(Math.max(this.top, this.extent(row).bottom + PADDING - this.script.clientHeight));
    return row;
  }

  run(step) {
    const row = element("p", { className: "ran" }, element("code", { text: `zraft ${step.text}` }));
    this.follow(row);
    const refused = failure(step);
    const text = refused || step.told;
    return () => {
      if (text) row.append(element("span", { className: refused ? "no" : "", text }));
      this.follow(row); // it may have grown
    };
  }

  // The observed result, with the expectation behind it.
  tell(step) {
    const expected = element("code", { text: step.text });
    this.follow(element("details", { className: "seen" }, element("summary", { text: seen(step) }), expected));
  }

  progress(part) {
    this.line.style.width = `${100 * part}%`;
  }

  // ------------------------------------------------------------------------------------- scrolling

  // `top` is where the scrolling ends, also while it is under way.
  scroll(top) {
    const { script } = this;
    this.top = Math.min(top, script.scrollHeight - script.clientHeight);
    script.scrollTo({ top });
    this.offerMore();
  }

  extent(row) {
    const { top, bottom } = row.getBoundingClientRect();
    const origin = this.script.getBoundingClientRect().top - this.script.scrollTop;
    return { top: top - origin, bottom: bottom - origin };
  }

  // The first row of the scene that ends below the panel.
  get hiddenRow() {
    const end = this.top + this.script.clientHeight + 1;
    return [...(this.scene?.children ?? [])].find(row => row.checkVisibility() && this.extent(row).bottom > end);
  }

  offerMore() {
    this.more.hidden = !this.hiddenRow;
  }

  page() {
    const row = this.extent(this.hiddenRow).top - AIR;
    this.scroll(row > this.top + AIR ? row : this.top + this.script.clientHeight - OVERLAP);
  }

  // ------------------------------------------------------------------------------------ the reader

  // Wait until the user continues.
  read() {
    return new Promise(done => this.offer(pick(["Continue", "继续"]), done));
  }

  // Wait for an answer, unless one is `given`, and say whether it was the right one. Return its key.
  choose({ choices, answer }, given) {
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
        this.follow(element("p", { className: "verdict", text: pick(words) }));
        done(key);
      };
      this.question = { keys: choices.map(choice => choice.key), decide };
      this.put(element("div", { className: "answers", role: "group" }, ...buttons));
      if (given) decide(given);
    });
  }

  watch() {
    this.offer(pick(["Skip ahead", "跳过"]), () => this.picture.now(), "plain");
  }

  offer(text, onclick, className = "main") {
    this.bar.replaceChildren(element("button", { text, onclick, className }));
  }

  press(event) {
    if (!isForPage(event) || !this.place.offsetParent) return;
    if (this.question?.keys.includes(event.key)) this.question.decide(event.key);
    else if (event.key === "Enter" && !event.target.closest("button, a, summary, textarea")) {
      (this.more.hidden ? this.bar : this.more).querySelector("button, a")?.click();
    }
  }

  // ---------------------------------------------------------------------------------------- the end

  fail(step) {
    this.follow(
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
    const row = element("p", { className: "more" }, link);
    if (TEXTS.includes(this.before)) this.put(row);
    else this.follow(row);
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
    this.offerMore(); // a long title takes a line from the text
  }
}

function ignoreSecond(click) {
  if (click.detail !== 2) return;
  click.preventDefault();
  click.stopPropagation();
}
