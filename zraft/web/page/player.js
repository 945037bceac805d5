// The playhead: which moment is on the screen, and how it moves. It knows no DOM and reads no clock.

const READ = 1600; // with reduced motion the story goes from turn to turn, in this rhythm
const IN_THE_AIR = 700; // a message is drawn only when its arrival is known
const A_HAIR = 0.01; // behind an event, so that it has happened

export class Player {
  // `live`: the story goes on, and the playhead wants to be at its end. `grows`: the story is made a little
  // ahead of the playhead; its end is what was seen of it. `still`: nothing may fly.
  constructor(history, { live = false, grows = false, still = false } = {}) {
    this.history = history;
    this.live = live;
    this.grows = grows;
    this.still = still;
    this.at = 0;
    this.seen = 0;
    this.waits = false; // for the first events of another future
    this.pace = 1;
    this.running = true;
    this.event = null; // the one that somebody has chosen
    this.waited = 0;
  }

  get end() {
    return this.grows ? this.seen : this.history.time.end;
  }

  get isAtEnd() {
    return this.isNow || this.at >= this.end;
  }

  get isNow() {
    return this.live && this.running && this.end - this.at < 100;
  }

  // How many real milliseconds the picture is behind a live cluster.
  get lag() {
    const { time } = this.history;
    return this.live ? time.now - time.toReal(this.at) : 0;
  }

  tick(passed) {
    if (!this.running || this.waits) return;
    if (this.still) this.step(passed);
    else this.put(this.at + passed * this.pace * this.hurry());
    if (!this.live && !this.grows && this.at >= this.end) this.running = false;
  }

  // After a turn the picture is behind the cluster for a moment, and then it catches up.
  hurry() {
    const behind = this.live ? Math.max(0, this.end - this.at - 1500) / 12_000 : 0;
    return 1 + behind * behind;
  }

  step(passed) {
    this.waited += passed;
    if (this.waited < READ) return;
    this.waited = 0;
    const next = this.history.turns.find(turn => turn.at > this.at && turn.weight > 1);
    this.put(next ? next.at + A_HAIR : Infinity);
  }

  // How far the playhead can go.
  get limit() {
    return this.history.time.end - (this.grows ? IN_THE_AIR : 0);
  }

  put(at) {
    this.at = Math.max(this.history.time.shown[0] ?? 0, Math.min(at, this.limit));
    this.seen = Math.max(this.seen, this.at);
  }

  play() {
    if (!this.live && !this.grows && this.at >= this.end) this.at = 0;
    this.running = true;
    this.event = null;
  }

  pause() {
    this.running = false;
  }

  // Go on in another future, of which nothing was seen.
  fork() {
    this.seen = this.at;
    this.waits = false;
    this.play();
  }

  now() {
    this.play();
    this.at = this.end;
  }

  seek(at, event = null) {
    this.pause();
    this.put(at);
    this.event = event;
  }

  show(event) {
    this.seek(this.history.time.shown[event.i - this.history.gone] + A_HAIR, event);
  }

  // To the turn before or after this moment, or to the event.
  jump(step, single) {
    const { turns, events, time, gone } = this.history;
    if (single) {
      const index = this.event ? this.event.i - gone : time.count(this.at) - 1; // many share one moment
      if (events[index + step]) this.show(events[index + step]);
      return;
    }
    const big = turns.filter(turn => turn.weight > 1);
    const turn =
      step > 0 ? big.find(one => one.at > this.at) : big.findLast(one => one.at < this.at - 2 * A_HAIR);
    if (turn) this.show(turn.event);
    else if (step > 0 && this.grows) this.now(); // nobody knows yet what comes next
  }
}
