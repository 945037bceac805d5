// The lesson player: it fetches each step from the core, and waits for the picture and the reader.
//
// Nothing moves while the user reads, and no text appears before the picture has caught up. Steps are
// executed in Python (zraft/lab/runner.py); this module only shows them.

const TEXTS = ["say", "ask"];
const OPENING = ["nodes", "let"]; // set-up steps, which are not shown on their own

export class Lesson {
  // `picture`: see classroom.js · `panel`: see panel.js
  constructor(core, picture, panel) {
    Object.assign(this, { core, picture, panel });
  }

  // Play the lesson to its end. Return whether every step held; false if another lesson has started.
  // `from`: an earlier `place`, up to which nothing waits.
  async play(name, from = { step: 0, answers: [] }) {
    const run = (this.run = {});
    const place = (this.place = structuredClone(from)); // how far the reader has come; answers by their step
    const isOver = () => this.run !== run;
    const { kinds, marks } = await this.core.call("lesson.open", { name });
    if (isOver()) return false;
    if (marks.length) this.picture.begin([], marks);
    let isNew = false;
    for (const [i, kind] of kinds.entries()) {
      isNew = kind === "nodes" || (isNew && OPENING.includes(kind));
      const isPast = i < from.step;
      if (!isPast) place.step = i;
      let step;
      do {
        step = await this.core.call("lesson.next");
        if (isOver()) return false;
        const tell = await this.show(step, isNew || isPast);
        if (isOver()) return false;
        tell?.();
      } while (!step.done);
      if (!step.ok) {
        this.panel.fail(step);
        return false;
      }
      this.panel.progress((i + 1) / kinds.length);
      const isTold = i + 1 < kinds.length && !TEXTS.includes(kinds[i + 1]);
      if (kind === "ask") place.answers[i] = await this.panel.choose(step, from.answers[i]);
      if (TEXTS.includes(kind) && isTold && !isPast && !isOver()) await this.panel.read(); // of a question, the verdict
      if (isOver()) return false;
    }
    return true;
  }

  // Stop the lesson.
  stop() {
    if (this.run) this.picture.now();
    this.run = undefined;
  }

  // Show a step's text, then its events. Return the function that shows its result.
  async show(step, atOnce) {
    if (step.kind === "nodes") this.picture.begin(step.names);
    if (step.kind === "measure") this.picture.plot(step);
    const tell = this.panel.add(step);
    this.picture.add(step.events);
    if (atOnce) this.picture.now();
    else await this.picture.arrive();
    return tell;
  }
}
