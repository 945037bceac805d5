// The calls of a program over the whole run, one lane for each process, as a list of shapes.

export const LANE = 26;
const LEFT = 96;
const RIGHT = 8;

export class Lanes {
  // `pauses`: the events of paused processes.
  constructor(calls, pauses) {
    this.pauses = pauses;
    this.calls = new Map(); // by process, in the order of their first calls
    for (const call of calls) {
      if (!this.calls.has(call.client)) this.calls.set(call.client, []);
      this.calls.get(call.client).push(call);
    }
    this.from = calls[0]?.t ?? 0;
    this.to = Math.max(this.from + 1, ...calls.map(call => call.t + (call.took_ms ?? 0)));
  }

  x(t, width) {
    const share = Math.max(0, Math.min(1, (t - this.from) / (this.to - this.from)));
    return Math.round(LEFT + share * (width - LEFT - RIGHT));
  }

  // The call that a click means. A touched one is easier to hit.
  nearest(x, y, width) {
    const distance = call => Math.abs(this.x(call.t, width) - x) - (call.fault && !call.absorbed ? 5 : 0);
    const lane = [...this.calls.values()][Math.floor(y / LANE)];
    return lane?.reduce((best, call) => (distance(call) < distance(best) ? call : best));
  }

  shapes(width) {
    const x = t => this.x(t, width);
    const ticks = (name, calls, height) => ({
      tag: "path",
      class: name,
      d: calls.map(call => `M${x(call.t)} ${(LANE - height) / 2}v${height}`).join(""),
    });
    const bar = ({ t, for_ms }) => ({ tag: "rect", x: x(t), y: 3, width: x(t + for_ms) - x(t), height: LANE - 6 });
    return [...this.calls].map(([client, calls], i) => ({
      tag: "g",
      key: client,
      class: "process",
      transform: `translate(0 ${i * LANE})`,
      kids: [
        { tag: "text", class: "lane", y: LANE / 2 + 4, text: client },
        { tag: "path", class: "rail", d: `M${LEFT} ${LANE / 2}H${width - RIGHT}` },
        ...this.pauses.filter(pause => pause.client === client).map(bar),
        ticks("calm", calls, 8),
        ticks("struck", calls.filter(call => call.fault && !call.absorbed), 16),
      ],
    }));
  }
}
