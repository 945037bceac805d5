// The nodes, their links and their messages, as a list of shapes. Sizes are pixels of the screen.

import { byName } from "./history.js";
import { isCut } from "./story.js";
import { pick } from "./language.js";

const TIMEOUT = 300; // the longest election timeout of a usual configuration, in ms

export const hue = term => `t${term ? ((term - 1) % 8) + 1 : 0}`;

// Where the nodes are. Wide screens get an ellipse; there is room for a crown above and votes below.
export function layout(names, width, height) {
  const count = names.length;
  const small = Math.min(width / 740, height / 440);
  const r = Math.max(21, Math.min(37, (count > 6 ? 30 : 37) * Math.max(small, 0.68)));
  const top = r + 30;
  const bottom = r + 36;
  const depth = count % 2 && count > 1 ? 1 + Math.cos(Math.PI / count) : 2;
  const high = count > 1 ? (height - top - bottom) / depth : 0;
  const wide = count > 1 ? Math.min(width / 2 - r - 22, Math.max(high * 1.3, 140)) : 0;
  const middle = count > 1 ? top + high : height / 2;
  const places = {};
  [...names].sort(byName).forEach((name, i) => {
    const angle = -Math.PI / 2 + (i * 2 * Math.PI) / count;
    places[name] = { x: width / 2 + wide * Math.cos(angle), y: middle + high * Math.sin(angle) };
  });
  return { r, places, width, x: width / 2, y: middle, free: [3, 5].includes(count) };
}

// `view`: state, t, airborne messages, timer(node), `pulse`: the progress of an idle heartbeat, or null, and
// `swift`: timers restart too fast to follow.
export function ring(view, place) {
  const { state } = view;
  const nodes = Object.values(state.nodes)
    .filter(node => place.places[node.name])
    .sort((a, b) => byName(a.name, b.name));
  return [
    { tag: "g", key: "links", class: "links", kids: links(state, nodes, place) },
    { tag: "g", key: "middle", class: place.free ? "middle" : "middle corner", kids: summary(nodes, place) },
    { tag: "g", key: "nodes", kids: nodes.map(node => body(node, nodes, view, place)) },
    {
      tag: "g",
      key: "air",
      class: "air",
      kids: [...pulses(view, nodes, place), ...view.airborne.map(f => message(f, view, place))],
    },
  ];
}

export function leaderOf(nodes) {
  return nodes.filter(node => node.up && node.role === "leader").sort((a, b) => b.term - a.term)[0];
}

function links(state, nodes, { places }) {
  return nodes.flatMap((a, i) =>
    nodes.slice(i + 1).map(b => {
      const both = isCut(state, a.name, b.name) && isCut(state, b.name, a.name);
      const one = isCut(state, a.name, b.name) || isCut(state, b.name, a.name);
      const from = places[a.name];
      const to = places[b.name];
      const kind = both ? "cut" : one ? "half" : a.up && b.up ? "" : "dead";
      return {
        tag: "line",
        key: `${a.name}-${b.name}`,
        class: kind,
        x1: from.x,
        y1: from.y,
        x2: to.x,
        y2: to.y,
      };
    }),
  );
}

function summary(nodes, { x, y, width, free }) {
  const up = nodes.filter(node => node.up).length;
  const leader = leaderOf(nodes);
  const title = leader
    ? termOf(leader)
    : pick(up ? ["no leader", "没有领导者"] : ["all are down", "都已停止"]);
  const more = leader
    ? pick([`${leader.name} leads`, `${leader.name} 领导`])
    : pick([`${up} of ${nodes.length} are up`, `${nodes.length} 个中有 ${up} 个在运行`]);
  const corner = width < 480 ? { x: 12, y: 20 } : { x: 24, y: 36 }; // on a phone, the last node is close
  const at = free ? { x, y } : corner;
  return [
    { tag: "text", class: leader ? "term" : "term none", x: at.x, y: at.y, text: title },
    { tag: "text", class: "more", x: at.x, y: at.y + 20, text: more },
  ];
}

function body(node, nodes, view, { r, places }) {
  const { x, y } = places[node.name];
  const role = !node.up ? "down" : node.paused ? "paused" : node.role;
  const asks = node.up && node.role.endsWith("candidate");
  const waits = node.up && !node.paused && node.role === "follower";
  const isOld = role === "leader" && node !== leaderOf(nodes); // a stale leader
  const word = ROLES[role] && pick(ROLES[isOld ? "old" : role]);
  const small = r < 30;
  const kids = [{ tag: "circle", key: "disc", class: "disc", r }];
  if (waits) {
    const left = remaining(view.timer(node), view);
    kids.push({ tag: "circle", key: "track", class: "track", r: r + 6 });
    kids.push({
      tag: "circle",
      key: "timer",
      class: left < 0.25 ? "timer late" : left < 1 ? "timer" : "timer calm",
      r: r + 6,
      transform: "rotate(-90)",
      pathLength: 100,
      "stroke-dasharray": `${(left * 100).toFixed(0)} 100`,
    });
  }
  if (asks) kids.push({ tag: "circle", key: "halo", class: "halo", r: r + 11 });
  const line = word ? (node.up ? -0.16 : 0.02) : 0.04;
  kids.push({
    tag: "text",
    key: "name",
    class: "name",
    y: line * r,
    text: node.name,
    "font-size": small ? 15 : 19,
  });
  if (word)
    kids.push({
      tag: "text",
      key: "role",
      class: "role",
      y: (line + 0.4) * r,
      text: word,
      "font-size": small ? 9 : 11.5,
    });
  if (node.up) {
    const below = word ? 0.62 : 0.46;
    kids.push({
      tag: "text",
      key: "of",
      class: word ? "of" : "role",
      y: below * r,
      text: termOf(node),
      "font-size": small ? 9 : word ? 10 : 11.5,
    });
  }
  if (role === "leader")
    kids.push({ tag: "path", key: "crown", class: isOld ? "crown old" : "crown", d: CROWN, transform: `translate(0 ${-r - 9})` });
  if (asks) kids.push(votes(node, nodes, r));
  const broken = Object.values(view.state.broken).filter(fault => fault.nodes.includes(node.name));
  const faults = [...new Set(broken.map(fault => pick(fault.words)))].join(", ");
  if (faults) kids.push({ tag: "text", key: "faults", class: "faults", y: r + (asks ? 42 : 22), text: faults });
  return {
    tag: "g",
    key: node.name,
    class: `node ${role} ${hue(node.term)}`,
    transform: `translate(${x.toFixed(1)} ${y.toFixed(1)})`,
    role: "button",
    tabindex: 0,
    "data-node": node.name,
    "aria-label": label(node, word) + (faults && `, ${faults}`),
    kids,
  };
}

const ROLES = {
  down: ["down", "停止"],
  paused: ["paused", "暂停"],
  leader: ["leader", "领导者"],
  old: ["old leader", "旧领导者"],
  candidate: ["candidate", "候选者"],
  "pre-candidate": ["asks first", "先询问"],
};

const termOf = node => pick([`term ${node.term}`, `任期 ${node.term}`]);

const CROWN = "M-11 0L-13 -11L-5.5 -5.5L0 -14L5.5 -5.5L13 -11L11 0Z";

function label(node, word) {
  if (!node.up) return `${node.name}: ${word}`;
  const what = word ?? pick(["follower", "跟随者"]);
  return `${node.name}: ${what}, ${termOf(node)}, ${pick([`${node.commit} entries committed`, `已提交 ${node.commit} 个条目`])}`;
}

// The remaining fraction of a follower's election timeout. Each heartbeat draws a new timeout, which would
// flicker at full speed, so a follower with a live leader is then shown as full.
function remaining(timer, { t, swift }) {
  if (!timer) return 0;
  if (swift && t - timer.from < TIMEOUT / 2) return 1;
  const due = timer.for ?? TIMEOUT;
  return Math.min(1, Math.max(0, (timer.from + due - t) / Math.max(due, TIMEOUT)));
}

function votes(node, nodes, r) {
  const kids = nodes.map((voter, i) => {
    const vote = node.votes[voter.name];
    const kind = vote === undefined || vote === null ? "open" : vote ? "yes" : "no";
    return { tag: "circle", class: kind, cx: (i - (nodes.length - 1) / 2) * 12.5, r: 4.2 };
  });
  return { tag: "g", key: "votes", class: "votes", transform: `translate(0 ${r + 23})`, kids };
}

// ---------------------------------------------------------------------------------------- messages

const YES = "M-4 .5L-1.2 3.4L4.2 -3.2";
const NO = "M-3.2 -3.2L3.2 3.2M3.2 -3.2L-3.2 3.2";

function message(flight, view, place) {
  const isVote = flight.kind.startsWith("RequestVote");
  const isAnswer = flight.kind.endsWith("Response");
  const dead = flight.to === undefined && !view.state.nodes[flight.dst]?.up;
  const lost = flight.lost || dead;
  const part = flight.way !== undefined ? ease(flight.way) : ease(flight.part) * (lost ? 0.5 : 1);
  const { x, y } = along(flight.src, flight.dst, part, place);
  const stopped = lost && flight.part > 0.55;
  const size =
    isVote || (flight.kind === "AppendEntries" && !flight.heartbeat) ? 10 : flight.heartbeat ? 3.5 : 4;
  const refused = flight.ok === false;
  const kind = stopped
    ? "lost"
    : isAnswer
      ? refused
        ? "no"
        : isVote
          ? "yes"
          : "ok"
      : flight.heartbeat
        ? "beat"
        : "ask";
  const kids = [{ tag: "circle", r: stopped ? Math.min(size, 8) : refused ? Math.max(size, 8) : size }];
  if (stopped || refused) kids.push({ tag: "path", d: NO });
  else if (isVote && isAnswer) kids.push({ tag: "path", d: YES });
  else if (size === 10)
    kids.push({ tag: "text", y: 4.5, text: isVote ? "?" : flight.count > 1 ? `${flight.count}` : "+" });
  const shape = {
    tag: "g",
    key: `${flight.kind}${flight.src}${flight.dst}${flight.from}`,
    class: `message ${kind} ${flight.first ? "first " : ""}${hue(flight.term)}`,
    kids,
  };
  if (view.still) return arrow(shape, flight, place);
  shape.transform = `translate(${x.toFixed(1)} ${y.toFixed(1)})`;
  if (lost) shape.opacity = Math.min(1, 2.2 - 2.2 * flight.part).toFixed(2);
  return shape;
}

// With reduced motion, a message is a static arrow.
function arrow(shape, flight, place) {
  const from = along(flight.src, flight.dst, 0.06, place);
  const to = along(flight.src, flight.dst, 0.94, place);
  const middle = along(flight.src, flight.dst, flight.lost ? 0.4 : 0.62, place);
  const line = {
    tag: "line",
    key: "arrow",
    x1: from.x - middle.x,
    y1: from.y - middle.y,
    x2: to.x - middle.x,
    y2: to.y - middle.y,
  };
  shape.transform = `translate(${middle.x.toFixed(1)} ${middle.y.toFixed(1)})`;
  const angle = (Math.atan2(to.y - from.y, to.x - from.x) * 180) / Math.PI;
  const end = `translate(${line.x2.toFixed(1)} ${line.y2.toFixed(1)}) rotate(${angle.toFixed(0)})`;
  const tip = { tag: "path", key: "tip", class: "tip", d: "M1 0L-9 -4.5L-9 4.5Z", transform: end };
  shape.kids = [line, tip, ...shape.kids.map((kid, i) => ({ ...kid, key: `mark${i}` }))];
  return shape;
}

// While the cluster is idle, the heartbeats of a second are drawn as one pulse, to the nodes that received
// one.
function pulses(view, nodes, place) {
  const leader = leaderOf(nodes);
  if (view.pulse === null || !leader || leader.paused) return [];
  return nodes
    .filter(
      node =>
        node !== leader &&
        node.up &&
        !node.paused &&
        node.leader === leader.name &&
        view.t - (view.timer(node)?.from ?? -Infinity) < TIMEOUT,
    )
    .map(node => {
      const { x, y } = along(leader.name, node.name, ease(view.pulse), place);
      return {
        tag: "circle",
        key: `pulse ${node.name}`,
        class: `pulse ${hue(leader.term)}`,
        r: 3.5,
        cx: x.toFixed(1),
        cy: y.toFixed(1),
        opacity: (0.8 * Math.sin(Math.PI * view.pulse)).toFixed(2),
      };
    });
}

// Each direction has its own lane, 7 px to the right of the line.
function along(src, dst, part, { r, places }) {
  const a = places[src] ?? { x: 0, y: 0 };
  const b = places[dst] ?? { x: 0, y: 0 };
  const distance = Math.hypot(b.x - a.x, b.y - a.y) || 1;
  const ux = (b.x - a.x) / distance;
  const uy = (b.y - a.y) / distance;
  const way = r + 8 + (distance - 2 * (r + 8)) * part;
  return { x: a.x + ux * way - uy * 7, y: a.y + uy * way + ux * 7 };
}

const ease = part => part * 0.6 + part * part * (3 - 2 * part) * 0.4;
