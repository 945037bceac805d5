// The buttons and the node menu: their actions, and the equivalent commands.

import { byName } from "./history.js";
import { leaderOf } from "./ring.js";
import { $, element } from "./screen.js";
import { pick } from "./language.js";
import { BUTTONS, VERBS, verbsOf } from "./verbs.js";

const GLIMPSE = 500; // ms on the screen; a branch that was shown for less leaves no shadow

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
    if (source.repeat) $("command").append(element("code", { text: source.repeat })); // the same once more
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
    const wanted = this.source.can.act && BUTTONS.find(button => button.key === key)?.act(this.situation());
    if (wanted) this.act(...wanted);
  }

  async act(verb, details) {
    this.close();
    if (verb === "write") this.wrote = Number(details.value);
    if (this.player.live && !this.player.running) this.player.now();
    const text = this.command(verb, details);
    const reply = element("span", { text: this.source.waiting ?? "" });
    $("command").replaceChildren(element("code", { text }), reply);
    $("command").className = "";
    const done = await (this.source.can.fork ? this.fork(text) : this.source.do(verb, details));
    if (!reply.isConnected) return; // there is a newer one
    reply.textContent = done.text;
    $("command").classList.toggle("failed", !done.ok);
  }

  // Fork at the displayed moment. The part of the old branch that was shown becomes a shadow.
  async fork(command) {
    const { source, history, player, screen } = this;
    const at = Math.floor(history.time.toReal(player.at));
    player.waits = true;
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
    return done;
  }

  command(verb, details) {
    return VERBS[verb].command(details) + (this.source.suffix ?? "");
  }

  choose(name) {
    const node = this.state.nodes[name];
    const place = this.screen.place.places[name];
    if (!node || !place || !this.source.can.act) return;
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
    this.put(menu, place);
    buttons[0].focus({ focusVisible: false });
  }

  // Beside the node if there is room, else above or below it.
  put(menu, { x, y }) {
    const room = $("stage").getBoundingClientRect();
    const { offsetWidth: width, offsetHeight: height } = menu;
    const gap = this.screen.place.r + 16;
    const within = (at, size, most) => Math.max(8, Math.min(at, most - size - 8));
    let [left, top] = [x + gap, within(y - 30, height, room.height)];
    if (left + width > room.width) left = x - gap - width;
    if (left < 0) {
      left = within(x - width / 2, width, room.width);
      top = y > room.height / 2 ? y - gap - 18 - height : y + gap;
    }
    menu.style.left = `${left}px`;
    menu.style.top = `${top}px`;
  }

  // Close the menu, and go back to its node; return whether it was open.
  close() {
    const wasOpen = !$("menu").hidden;
    $("menu").hidden = true;
    if (wasOpen) document.querySelector(`[data-node="${CSS.escape(this.chosen)}"]`)?.focus();
    return wasOpen;
  }
}
