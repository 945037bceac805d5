// The list of lessons, and which of them are finished (kept in the browser's storage, if available).

export class Course {
  constructor(lessons, storage, place = "zraft lessons") {
    this.place = place;
    this.lessons = lessons;
    this.storage = storage;
    this.own = []; // those of this tab, in case there is no storage
  }

  // It is read each time, because another tab may have finished some.
  get done() {
    return new Set([...read(this.storage, this.place), ...this.own]);
  }

  get finished() {
    return this.lessons.filter(lesson => this.done.has(lesson.name)).length;
  }

  // The first one that is not finished, as `zraft lab next`.
  get next() {
    return this.lessons.find(lesson => !this.done.has(lesson.name));
  }

  finish(name) {
    this.own.push(name);
    this.storage?.setItem(this.place, JSON.stringify([...this.done]));
  }
}

function read(storage, place) {
  try {
    const names = JSON.parse(storage?.getItem(place) ?? "[]");
    return Array.isArray(names) ? names : [];
  } catch {
    return []; // not written by us
  }
}
