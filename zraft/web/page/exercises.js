// Exercises in the playground: an editor, the judge's verdict, and the steps of the run that breaks a rule.
//
// The judge has a Python of its own, so that an answer that never ends can be stopped with it.

import { Core } from "./core.js";
import { Course } from "./course.js";
import { $, element } from "./screen.js";
import { pick } from "./language.js";

const SLOWER = 4; // a browser gets this many times the seconds of `zraft lab check`
const INDENT = "    ";

const placeOf = ({ name }) => `zraft answer ${name}`;
const titleOf = ({ task }) => task.map(text => text.split("\n")[0]);

export class Exercises {
  // `all`: see zraft/lab/exercises/browser.py · `panel`: see panel.js · `picture`: see classroom.js
  constructor(all, storage, panel, picture) {
    Object.assign(this, { all, storage, panel, picture });
    this.course = new Course(all, storage, "zraft exercises");
    this.core = new Core();
    for (const change of ["storage", "pageshow"]) addEventListener(change, () => this.refresh());
    addEventListener("keydown", event => {
      const isCheck = event.key === "Enter" && (event.ctrlKey || event.metaKey) && !event.isComposing;
      if (!isCheck || !this.isOpen || $("keys").open) return;
      event.preventDefault();
      this.check();
    });
  }

  get isOpen() {
    return Boolean(this.editor?.checkVisibility());
  }

  list() {
    const rows = this.all.map(one => {
      const link = element("a", { href: `#exercise=${one.name}`, text: pick(titleOf(one)) });
      return element("li", { className: this.course.done.has(one.name) ? "done" : "" }, link);
    });
    this.panel.begin("#", ["Back to the playground", "返回试验场"], ["Write a rule of Raft", "写一条 Raft 规则"]);
    this.panel.script.append(element("ol", {}, ...rows));
    this.panel.bar.replaceChildren(...this.next());
  }

  open(exercise) {
    const { panel, storage } = this;
    const [, ...task] = pick(exercise.task).trim().split("\n\n");
    const lessons = task.pop().split(/[:：]/)[1].match(/[\w-]+/g);
    this.exercise = exercise;
    this.task = element(
      "details",
      { open: true, className: "task" },
      element("summary", { text: pick(["The rule, and your arguments", "规则和参数"]) }),
      ...task.map(text => element(/^ /m.test(text) ? "pre" : "p", { text })), // a table keeps its lines
    );
    this.editor = element("textarea", {
      value: storage?.getItem(placeOf(exercise)) || pick(exercise.start),
      ariaLabel: pick(["Your answer, in Python. Esc leaves it", "你的答案（Python）。按 Esc 离开"]),
      spellcheck: false,
      autocapitalize: "off",
      wrap: "off",
      rows: 9,
      oninput: () => {
        storage?.setItem(placeOf(exercise), this.editor.value);
        this.outdate();
      },
      onkeydown: event => this.press(event),
    });
    this.result = element("div", { id: "result" });
    panel.begin("#exercises", ["All exercises", "全部练习"], titleOf(exercise));
    panel.about.append(
      pick(["Lessons:", "相关课程："]),
      ...lessons.map(name => element("a", { href: `#lesson=${name}`, text: name })),
    );
    panel.script.append(this.task, this.editor, this.result);
    this.clear();
  }

  // Take over what another tab has written, or the next key here would replace it.
  refresh() {
    const text = this.isOpen && this.storage?.getItem(placeOf(this.exercise));
    if (!text || text === this.editor.value) return;
    this.editor.value = text;
    this.outdate();
  }

  // Be ready for a check.
  clear() {
    this.stop();
    this.result.replaceChildren();
    this.picture.wait(pick(["If a run breaks your rule, it appears here.", "如果有过程能打破你的规则，它会显示在这里。"]));
    this.offer();
    this.core.load();
  }

  // A verdict is about the code that was checked. The report of a mistake stays, to help with the repair.
  outdate() {
    const verdict = this.result.querySelector(".verdict");
    if (this.run || verdict?.classList.contains("right")) this.clear();
    else if (verdict) {
      verdict.className = "ran";
      verdict.textContent = pick(["Before your change:", "在你修改之前："]);
    }
  }

  // Give up a check that is under way.
  stop() {
    if (this.run) this.core.stop("");
    this.run = undefined;
  }

  press(event) {
    const { key, ctrlKey, metaKey, shiftKey, isComposing } = event;
    const line = this.editor.value.slice(0, this.editor.selectionStart).split("\n").at(-1);
    const type = text => document.execCommand("insertText", false, text); // unlike setRangeText, it can be undone
    if (isComposing || shiftKey || ctrlKey || metaKey) return;
    if (key === "Enter") type(`\n${line.match(/^\s*/)[0]}${line.endsWith(":") ? INDENT : ""}`);
    else if (key === "Tab") type(INDENT);
    else if (key === "Escape") this.panel.bar.querySelector("button").focus();
    else return;
    event.preventDefault();
  }

  offer(...more) {
    this.panel.offer(pick(["Check (Ctrl+Enter)", "检查 (Ctrl+Enter)"]), () => this.check(), more.length ? "" : "main");
    this.panel.bar.append(...more);
  }

  next() {
    const { next } = this.course;
    if (!next) return [element("span", { text: pick(["All are solved.", "全部完成。"]) })];
    const text = pick([`Next: ${next.name}`, `下一题：${next.name}`]);
    return [element("a", { className: "main", href: `#exercise=${next.name}`, text })];
  }

  async check() {
    if (this.run) return;
    const run = (this.run = {});
    const { name } = this.exercise;
    const text = this.editor.value;
    this.result.replaceChildren();
    this.panel.offer(pick(["Stop", "停止"]), () => this.core.stop(pick(["You stopped it.", "你停止了检查。"])), "");
    this.panel.bar.prepend(element("span", { text: pick(["Searching for a run that breaks it …", "正在寻找反例 …"]) }));
    const told = await this.judge(name, text, run);
    if (this.run !== run) return;
    this.run = undefined;
    this.tell(told, text);
    if (told.verdict === "right") this.course.finish(name);
    this.offer(...(told.verdict === "right" ? this.next() : []));
  }

  async judge(name, text, run) {
    const endless = pick([
      "Your code did not finish, and was stopped. Is there an endless loop?",
      "你的代码一直没有结束，已被终止。是不是有死循环？",
    ]);
    let timer;
    const limit = seconds => {
      clearTimeout(timer);
      if (seconds) timer = setTimeout(() => this.core.stop(endless), seconds * 1000 * SLOWER);
    };
    try {
      return await this.core.call("exercise.check", { name, text, language: pick(["en", "zh"]) }, limit);
    } catch (error) {
      if (this.run === run) this.core.stop(""); // the answer may have broken this Python
      return { verdict: "error", title: pick(["the check has no result", "检查没有结果"]), reason: error.message };
    } finally {
      limit(0);
    }
  }

  tell({ verdict, title, reason, line, call, heading, picture, steps }, text) {
    const add = (tag, text, className = "") => this.result.appendChild(element(tag, { text, className }));
    add("p", `${verdict === "right" ? "✓" : "✗"} ${title}`, `verdict ${verdict}`);
    add("p", reason);
    if (line) add("pre", `${pick([`line ${line}`, `第 ${line} 行`])}: ${text.split("\n")[line - 1]?.trim() ?? ""}`);
    if (call) add("pre", call);
    if (picture) {
      this.task.open = false;
      this.picture.replay(picture);
      add("p", heading, "ran");
      this.result.append(...steps.map((step, i) => this.step(step, i + 1)));
    } else this.picture.wait(verdict === "right" ? pick(["No run broke your rule.", "没有过程能打破你的规则。"]) : "");
    this.result.scrollIntoView({ block: "nearest" });
  }

  // A click shows the cluster after the step, and what the answer decided in it.
  step({ text, t, calls }, number) {
    return element(
      "details",
      { name: "step", className: "step" },
      element("summary", { text: `${number}. ${text}`, onclick: () => this.picture.seek(t) }),
      element("pre", { text: calls.join("\n") }),
    );
  }
}
