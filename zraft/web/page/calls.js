// The calls of the program under `zraft run`: a lane for each process, a table that follows the playhead,
// and what the faults did.

import { LANE, Lanes } from "./lanes.js";
import { pick } from "./language.js";
import { paint } from "./paint.js";
import { search } from "./time.js";
import { faultName, say } from "./words.js";

const AROUND = 60; // rows before and after the current one
const A_HAIR = 0.01; // just after a call, so that it is included

const OUTCOMES = {
  ok: ["ok", "成功"],
  failed: ["compare failed", "比较不成立"],
  error: ["error", "错误"],
  abandoned: ["client left", "客户端已离开"],
};

// The cells of a call: client, call and key, outcome, revision, fault.
export function cells(call) {
  const outcome = pick(OUTCOMES[call.outcome] ?? [call.outcome, call.outcome]);
  const applied = call.applied && call.outcome !== "ok" ? pick([", applied", "，已生效"]) : "";
  const what = [call.call, call.subject ?? call.key].filter(Boolean).join(" ");
  return [call.client, what, outcome + applied, call.revision || "", call.fault ? faultName(call.fault) : ""];
}

export function heading(kept, total) {
  return kept < total
    ? pick([`Calls: ${kept} of ${total}; ${total - kept} left out`, `调用：${total} 次中的 ${kept} 次`])
    : pick([`Calls: ${total}`, `调用：${total} 次`]);
}

export class Calls {
  // The second argument has the functions of screen.js, which imports this module.
  constructor({ source, history, player }, { $, element, clock, forget }) {
    Object.assign(this, { source, history, player, $, element, clock });
    $("view").hidden = false;
    $("view").onclick = () => {
      const isShown = document.body.classList.toggle("program");
      $("view").textContent = pick(isShown ? ["Cluster", "集群"] : ["Calls", "调用"]);
      this.drawn = undefined;
      forget();
    };
    $("view").click();
    $("counted").textContent = heading(source.calls?.length ?? 0, source.total_calls);
    $("touched").onclick = () => this.filter(this.rows === source.calls);
    this.filter(false);
  }

  // The history is empty until the first drawing.
  begin() {
    const { $, element, history, player, source } = this;
    this.lanes = new Lanes(source.calls ?? [], history.events.filter(event => event.for_ms));
    this.chart = $("lanes").firstChild;
    this.chart.setAttribute("height", this.lanes.calls.size * LANE);
    this.chart.onclick = ({ clientX, clientY }) => {
      const { left, top } = this.chart.getBoundingClientRect();
      const call = this.lanes.nearest(clientX - left, clientY - top, this.width);
      if (call) this.choose(call);
    };
    const found = history.events.filter(event => event.rank).sort((a, b) => a.rank - b.rank);
    for (const event of found) {
      const more = event.similar ? pick([` And ${event.similar} like it.`, `另有 ${event.similar} 次。`]) : "";
      $("found").append(element("button", { text: say(event) + more, onclick: () => player.show(event) }));
    }
    if (!found.length) $("found").append(pick(["No fault touched a call.", "没有故障影响到调用。"]));
  }

  drawLanes(t) {
    const { lanes, chart } = this;
    if (this.width !== chart.clientWidth) this.shapes = lanes.shapes((this.width = chart.clientWidth));
    const d = `M${lanes.x(t, this.width)} 0v${lanes.calls.size * LANE}`;
    paint(chart, [...this.shapes, { tag: "path", class: "needle", d }]);
  }

  filter(onlyTouched) {
    const { calls = [] } = this.source;
    this.rows = onlyTouched ? calls.filter(call => call.fault) : calls;
    this.times = this.rows.map(call => call.t);
    this.drawn = undefined;
    this.$("touched").textContent = pick(onlyTouched ? ["Show all", "显示全部"] : ["Only faults", "只看故障"]);
  }

  // Many calls share one moment on the screen, so a chosen one stays current until the playhead moves.
  current(t) {
    const { player, chosen } = this;
    const number = player.event?.number ?? (chosen?.at === player.at ? chosen.number : undefined);
    const index = number === undefined ? -1 : this.rows.findIndex(call => call.number === number);
    return index < 0 ? search(this.times, t + A_HAIR) - 1 : index;
  }

  choose({ number, t }) {
    const { history, player } = this;
    const event = history.events.find(one => one.event === "call.touched" && one.number === number);
    if (event) player.show(event);
    else player.seek(history.time.toShown(t) + A_HAIR);
    this.chosen = { number, at: player.at };
  }

  draw(t) {
    if (!document.body.classList.contains("program")) return;
    if (!this.lanes) this.begin();
    this.drawLanes(t);
    const current = this.current(t);
    if (current === this.drawn) return;
    this.drawn = current;
    const [body, first] = [this.$("rows"), Math.max(0, current - AROUND)];
    const hadFocus = body.contains(document.activeElement);
    const shown = this.rows.slice(first, current + AROUND);
    body.replaceChildren(...shown.map((call, i) => this.row(call, first + i, current)));
    const now = body.querySelector(".now");
    const box = body.closest("div");
    box.scrollTop = now ? now.offsetTop - box.clientHeight / 2 : 0;
    const lane = [...this.lanes.calls.keys()].indexOf(this.rows[current]?.client);
    this.$("lanes").scrollTop = lane * LANE - this.$("lanes").clientHeight / 2;
    if (hadFocus) now?.querySelector("button").focus({ preventScroll: true });
  }

  row(call, index, current) {
    const { element } = this;
    const isAfterGap = this.rows === this.source.calls && call.follows_gap;
    const classes = { now: index === current, later: index > current, hit: call.fault && !call.absorbed, gap: isAfterGap };
    const properties = {
      className: Object.keys(classes).filter(name => classes[name]).join(" "),
      title: [`#${call.number}`, call.node, call.key, call.error, call.effect].filter(Boolean).join(" · "),
      onclick: () => this.choose(call),
    };
    const time = element("button", { className: "plain", text: this.clock(call.t) });
    const rest = cells(call).map(text => element("td", { text }));
    return element("tr", properties, element("td", {}, time), ...rest);
  }
}
