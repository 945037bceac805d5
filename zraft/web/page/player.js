// The playhead: the displayed moment, and how it moves. This module uses no DOM and no clock.

const READ = 1600; // ms per significant event, with reduced motion
const IN_THE_AIR = 700; // a message is drawn only when its arrival is known
const ROUTINE_LAG = 1900; // real ms
const A_HAIR = 0.01; // just after an event, so that it is included

export class Player {
  // `live`: events keep arriving, and the playhead follows their end. `grows`: events are generated a little
  // ahead of the playhead, so the end is the furthest point shown. `still`: reduced motion. `from`: the
  // real time before which there is nothing to see.
  constructor(history, { live = false, grows = false, still = false, from = 0 } = {}) {
    this.history = history;
    this.live = live;
    this.grows = grows;
    this.still = still;
    this.from = from;
    this.at = 0;
    this.seen = 0;
    this.waits = false; // for the first events after a fork
    this.pace = 1;
    this.running = true;
    this.event = null; // the selected event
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

  // After a significant event the picture lags behind the cluster, and then catches up. Writes alone
  // are not worth a growing lag.
  hurry() {
    if (!this.live) return 1;
    const behind = Math.max(0, this.end - this.at - 1500) / 12_000;
    const isRoutine = this.lag > ROUTINE_LAG && this.history.lastStep < this.at - READ;
    return 1 + behind * behind + (isRoutine ? 4 : 0);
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
    const { history, from } = this;
    this.at = history.known(Math.max(from && history.time.toShown(from), Math.min(at, this.limit), 0));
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

  // Continue after a fork, on a branch that has not been shown yet.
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
    const { events, time } = this.history;
    this.seek(time.shown[events.indexOf(event)] + A_HAIR || 0, event); // 0: it is forgotten
  }

  // Move to the previous or next significant event, or to the adjacent event.
  jump(step, single) {
    const { turns, events, time } = this.history;
    if (single) {
      const index = this.event ? events.indexOf(this.event) : time.count(this.at) - 1; // many share one moment
      if (events[index + step]) this.show(events[index + step]);
      return;
    }
    const big = turns.filter(turn => turn.weight > 1);
    const turn =
      step > 0 ? big.find(one => one.at > this.at) : big.findLast(one => one.at < this.at - 2 * A_HAIR);
    if (turn) this.show(turn.event);
    else if (step > 0 && this.grows) this.now(); // the next event is not generated yet
  }
}
