// Real time and screen time: time stretches where something happens.
//
// An election of real processes is over in 15 ms, after minutes of silence. So screen time is a function of
// the events: silence shrinks, every significant message is in flight long enough to be followed, and each
// significant event is followed by a pause for reading. An event's screen time never changes, and never
// precedes that of an earlier event. This module reads no clock.

const SILENCE = 300; // screen time for the first SHORT ms of silence; then each doubling costs as much
const SHORT = 15;
const MAX_BEFORE = 1e9;

const shrink = silence => SILENCE * Math.log2(1 + silence / SHORT);
const unshrink = shown => Math.min(MAX_BEFORE, SHORT * (2 ** (shown / SILENCE) - 1));

export class Time {
  // `scale`: screen milliseconds for each real one, everywhere: for a core that the page itself runs.
  constructor(scale = 0) {
    this.scale = scale;
    this.real = []; // of each event
    this.shown = [];
    this.anchors = []; // for each event, [real, shown] of the last one that mattered: silence begins there
    this.pause = 0;
    this.now = 0; // the newest moment that is known, in real time
  }

  // Assign the next event its screen time. `matters`: it gets time; `pause`: how much, before the next one;
  // `notBefore`: when its message has arrived.
  place(t, { matters = false, pause = 0, notBefore = 0 } = {}) {
    const last = this.shown.length - 1;
    let shown = last < 0 ? 0 : Math.max(this.shown[last] + this.pause, this.after(last, t), notBefore);
    if (this.scale) shown = t * this.scale;
    this.pause = matters ? pause : 0;
    this.anchors.push(matters || last < 0 ? [t, shown] : this.anchors[last]);
    this.real.push(t);
    this.shown.push(shown);
    this.now = Math.max(this.now, t);
    return shown;
  }

  // The screen time of a moment, if nothing happens between an event and it.
  after(index, t) {
    const [real, shown] = this.anchors[index];
    return shown + shrink(this.silence(index, this.shown[index]) + t - this.real[index] - real);
  }

  // The inverse: the real time at a screen time after an event, counting only silence.
  silence(index, shown) {
    const [real, from] = this.anchors[index];
    return real + unshrink(shown - from);
  }

  // How much real time passes in that screen time: less during a message's flight or a pause.
  share(index) {
    const next = index + 1;
    if (next >= this.real.length) return 1;
    const silent = this.silence(index, this.shown[next]) - this.silence(index, this.shown[index]);
    return silent > 0 ? Math.min(1, (this.real[next] - this.real[index]) / silent) : 1;
  }

  // How many events have happened at a moment on the screen.
  count(shown) {
    return search(this.shown, shown);
  }

  toReal(shown) {
    if (this.scale) return shown / this.scale;
    const index = this.count(shown) - 1;
    if (index < 0) return this.real[0] ?? 0;
    const passed = this.silence(index, shown) - this.silence(index, this.shown[index]);
    return Math.min(this.now, this.real[index] + passed * this.share(index));
  }

  toShown(t) {
    if (this.scale) return t * this.scale;
    const index = search(this.real, t) - 1;
    if (index < 0) return this.shown[0] ?? 0;
    const share = this.share(index) || 1;
    return this.after(index, this.real[index] + (t - this.real[index]) / share);
  }

  get end() {
    return this.toShown(this.now);
  }

  // The slowdown of the picture at a moment; below 1 it is faster than real time.
  pace(shown) {
    return 600 / Math.max(this.toReal(shown + 600) - this.toReal(shown), 0.6);
  }

  // Forget the events that do not pass a filter.
  keep(stays) {
    for (const name of ["real", "shown", "anchors"]) this[name] = this[name].filter(stays);
  }
}

// The number of values up to `limit` in a sorted list.
export function search(list, limit) {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (list[middle] <= limit) low = middle + 1;
    else high = middle;
  }
  return low;
}
