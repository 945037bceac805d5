// The buttons and the node menu: their actions, and the equivalent commands.

import { byName } from "./history.js";
import { leaderOf } from "./ring.js";
import { $, element } from "./screen.js";
import { pick } from "./language.js";
import { BUTTONS, VERBS, verbsOf } from "./verbs.js";

const GLIMPSE = 500; // ms on the screen; a branch that was shown for less leaves no shadow
const GAP = 14; // px between a node and its menu
const MARGIN = 8; // px between the menu and the edge of the window
const NO_LEADER = ["waits for a leader …", "等待领导者 …"];

export class Clicks {
  constructor(source, history, player, screen) {
    Object.assign(this, { source, history, player, screen });
    this.wrote = 0;
    const buttons = source.can.act ? BUTTONS : [];
    $("verbs").replaceChildren(
      ...buttons.map(({ key, label }) =>
        element("button", { onclick: () => this.press(key) }, pick(label), element("kbd", { text: key })),
      ),
    );
    $("verbs").hidden = !source.can.act;
    $("command").hidden = !source.can.act && !source.repeat;
    this.tell(source.repeat); // the same once more
  }

  // The state that a click acts on: the cluster's current one, which may not be the displayed one. If the
  // source can fork, it is the displayed one.
  get state() {
    return this.source.can.fork ? this.history.state(this.player.at) : this.history.head;
  }

  // The nodes, the leader, and the next value to write.
  situation() {
    const nodes = Object.values(this.state.nodes).sort((a, b) => byName(a.name, b.name));
    const numbers = [...this.history.texts.values()]
      .flatMap(terms => [...terms.values()])
      .map(text => Number(/^x=(\d{1,9})$/.exec(text)?.[1] ?? 0));
    return {
      names: nodes.map(node => node.name),
      leader: leaderOf(nodes)?.name,
      next: Math.max(this.wrote, ...numbers) + 1,
    };
  }

  press(key) {
    const button = BUTTONS.find(one => one.key === key);
    const wanted = button.act(this.situation());
    if (wanted) this.act(...wanted);
    else this.tell("", pick(button.whyNot), true);
  }

  async act(verb, details) {
    const { source } = this;
    this.close();
    if (verb === "write") this.wrote = Number(details.value);
    if (this.player.live && !this.player.running) this.player.now();
    const command = this.command(verb, details);
    const needsLeader = verb === "write" && !this.situation().leader;
    const reply = this.tell(command, source.waiting ?? (needsLeader ? pick(NO_LEADER) : "…"));
    const { ok, text, events } = await (source.can.fork ? this.fork(command) : source.do(verb, details));
    if (!reply.isConnected) return; // there is a newer one
    this.tell(command, text, !ok);
    if (ok && verb === "heal") this.note = () => this.unhealed();
    const parked = events?.find(event => event.place === "parked");
    if (parked) this.note = () => (this.isProposed(parked) ? "" : pick(NO_LEADER));
  }

  isProposed({ request }) {
    const { events, time } = this.history;
    const position = events.findLastIndex(event => event.request === request && event.place === "proposed");
    return time.shown[position] <= this.player.at;
  }

  // Follow the cluster, in each frame.
  draw() {
    const reply = $("command").lastChild;
    const text = this.note?.() ?? reply.textContent;
    if (reply.textContent !== text) reply.textContent = text;
    this.placeMenu();
  }

  // Show a command and its result; return the result's element.
  tell(command, text = "", hasFailed = false) {
    const reply = element("span", { text });
    this.note = undefined; // or a function that returns the result, if that changes with the cluster
    $("command").replaceChildren(command ? element("code", { text: command }) : "", reply);
    $("command").classList.toggle("failed", hasFailed);
    return reply;
  }

  // Heal ends the faults of links, disks and clocks. It starts only the nodes that those have stopped.
  unhealed() {
    const nodes = Object.values(this.state.nodes);
    const left = (verb, words, applies) => {
      const names = nodes.filter(applies).map(node => node.name).join(",");
      return names && `${pick(words)} ${this.command(verb, { node: names })}`;
    };
    const struck = nodes.filter(node => node.struck).map(node => node.name).join(",");
    const parts = [
      struck && pick([`Starts again: ${struck}`, `即将重新启动：${struck}`]),
      left("resume", ["Still paused; click on it, or:", "仍在暂停；点击该节点，或："], node => node.paused),
      left("start", ["Still down; click on it, or:", "仍未运行；点击该节点，或："], node => !node.up && !node.struck),
    ];
    return parts.filter(Boolean).join(" · ");
  }

  // Fork at the displayed moment. The part of the old branch that was shown becomes a shadow.
  async fork(command) {
    const { source, history, player, screen } = this;
    const at = Math.floor(history.time.toReal(player.at));
    player.waits = true;
    if (at === source.from) player.put(history.time.toShown(at + 1)); // where the core acts, so that Home is before it
    const done = await source.fork(command, at);
    if (!done.events) {
      player.waits = false;
      return done;
    }
    const until = player.end;
    const lanes = history.cut(history.time.toShown(at));
    history.add(done.events);
    if (until - player.at > GLIMPSE) screen.ghost = { lanes, until };
    player.fork();
    screen.forget();
    return done;
  }

  command(verb, details) {
    return VERBS[verb].command(details) + (this.source.suffix ?? "");
  }

  // `isPointing`: the focus would be unseen then, so no button gets it.
  choose(name, isPointing = false) {
    const node = this.state.nodes[name];
    if (!node || !this.source.can.act) return;
    const verbs = verbsOf(node, this.situation().next, !this.source.can.fork);
    const code = element("code", { text: this.command(...verbs[0]) });
    const buttons = verbs.map(([verb, details]) => {
      const show = () => (code.textContent = this.command(verb, details));
      const label = pick(verb === "write" ? ["Write here", "写到这里"] : VERBS[verb].label);
      return element("button", {
        text: label,
        className: verb,
        onmouseenter: show,
        onfocus: show,
        onclick: () => this.act(verb, details),
      });
    });
    this.chosen = name;
    const menu = $("menu");
    menu.replaceChildren(...buttons, code);
    menu.hidden = false;
    this.placeMenu();
    (isPointing ? menu : buttons[0]).focus({ focusVisible: !isPointing });
  }

  // Keep the menu at its node, wherever the ring moves: beside it if there is room, else above or below it.
  placeMenu() {
    const menu = $("menu");
    if (menu.hidden) return;
    const disc = this.shape?.querySelector(".disc").getBoundingClientRect();
    if (!disc) return this.close();
    const { offsetWidth: width, offsetHeight: height } = menu;
    const within = (at, size, most) => Math.max(MARGIN, Math.min(at, most - size - MARGIN));
    let [left, top] = [disc.right + GAP, disc.top];
    if (left + width > innerWidth - MARGIN) left = disc.left - GAP - width;
    if (left < MARGIN) {
      left = disc.left + (disc.width - width) / 2;
      top = disc.bottom + GAP + height > innerHeight - MARGIN ? disc.top - GAP - height : disc.bottom + GAP;
    }
    menu.style.left = `${within(left, width, innerWidth)}px`;
    menu.style.top = `${within(top, height, innerHeight)}px`;
  }

  // The drawing of the chosen node.
  get shape() {
    return document.querySelector(`[data-node="${CSS.escape(this.chosen)}"]`);
  }

  // Close the menu, and go back to its node; return whether it was open.
  close() {
    const wasOpen = !$("menu").hidden;
    $("menu").hidden = true;
    if (wasOpen) this.shape?.focus();
    return wasOpen;
  }
}
