// The page's entry point: it connects a source, the history of its events, the playhead and the keyboard.

import { followLink, linkTo } from "./address.js";
import { Clicks } from "./clicks.js";
import { History } from "./history.js";
import { listenToKeys } from "./keys.js";
import { written } from "./path.js";
import { Player } from "./player.js";
import { Reach } from "./reach.js";
import { $, element, Screen } from "./screen.js";
import { live, pageToken, recording, Refused, unpack } from "./sources.js";
import { shownAt } from "./timeline.js";
import { pick } from "./language.js";
import { applyPreferences } from "./preferences.js";
import { showEnd, showProblems } from "./warnings.js";

const PACES = [1, 0.25, 4];
const HIDDEN = 30_000; // ms; a page that is hidden for this long disconnects
const LINK_EVERY = 400; // ms; browsers limit how often the address may change
const options = new URLSearchParams(location.search);
const still = matchMedia("(prefers-reduced-motion: reduce)").matches;

let source;
let history;
let player;
let screen;
let clicks;

// Show a source, replacing the previous one.
export function show(next) {
  if (!source) {
    listen();
    requestAnimationFrame(frame);
  }
  source = next;
  history = new History(source.names, source);
  player = new Player(history, { live: source.live, grows: source.can.fork, still, from: source.from });
  screen = new Screen(source, history, player);
  clicks = new Clicks(source, history, player, screen);
  tidy();
  $("source").textContent = source.label;
  $("source").dataset.short = source.short;
  $("rule").textContent = source.rule ?? ""; // the one that a judged run has broken
  $("rule").hidden = !source.rule;
  document.title = `${source.cluster ?? source.short} · zraft`;
  return { history, player, screen };
}

// Close whatever the user has opened.
export function tidy() {
  clicks?.close();
  $("keys").close();
  document.body.classList.remove("asking");
  asText(options.get("view") === "text" && hasTextView());
}

let drawn;

function frame(now) {
  const passed = now - (drawn ?? now);
  drawn = now;
  player.tick(Math.min(60, passed));
  if (history.events.length) screen.draw(passed);
  clicks.draw();
  requestAnimationFrame(frame);
}

// Show a source and its events, until it ends or is replaced.
export async function start(source) {
  const { history: ours, player } = show(source);
  let isFirst = true;
  const isShown = () => history === ours;
  for await (const events of source.events(() => (isShown() ? ours.time.toReal(player.at) : Infinity))) {
    if (!isShown()) return;
    ours.add(events);
    if (player.live || player.grows) ours.forget(player.at);
    if (isFirst && ours.events.length) begin();
    isFirst &&= !ours.events.length;
  }
}

function begin() {
  if (recorded && followLink(player, location.hash)) return;
  const cause = source.at !== undefined && history.events.find(event => event.rank === 1);
  if (source.from !== undefined) player.put(history.time.toShown(source.at ?? 0));
  else if (cause) player.show(cause);
  else if (source.at !== undefined) player.seek(history.time.toShown(source.at) + 0.01);
  else if (player.live) player.now();
  else player.at = Math.max(0, (history.turns[0]?.at ?? 0) - 900);
}

// The address of a recording names the displayed moment, so that a link opens at the same one.
async function startRecording() {
  await start(recording(await unpack(recorded.textContent)));
  let link = linkTo(player);
  const update = () => {
    if (link !== linkTo(player)) window.history.replaceState(null, "", (link = linkTo(player)));
  };
  addEventListener("hashchange", () => followLink(player, location.hash));
  addEventListener("blur", update); // the user may be on the way to the address bar
  setInterval(update, LINK_EVERY);
}

async function startLive() {
  const token = pageToken();
  const control = new AbortController();
  let hidden;
  document.addEventListener("visibilitychange", () => {
    clearTimeout(hidden);
    if (control.signal.aborted && !document.hidden) location.reload();
    else if (document.hidden) hidden = setTimeout(() => control.abort(), HIDDEN);
  });
  try {
    const cluster = await live(token, control.signal);
    const shown = start(cluster);
    if (cluster.can.warn) {
      const reach = new Reach(history);
      showProblems(cluster.problems, control.signal, answer => reach.take(answer));
      $("contents").href = `contents.html${location.search}#token=${encodeURIComponent(token)}`;
      $("contents").hidden = !cluster.can.act;
    }
    await shown;
  } catch (error) {
    if (control.signal.aborted) return;
    if (!(error instanceof Refused || error instanceof TypeError)) throw error;
  }
  showEnd(player ? undefined : ["This link is no longer valid.", "此链接已失效。"]);
}

// -------------------------------------------------------------------------------------------- keys

const canAct = () => Boolean(source.can.act);
const hasTextView = () => !document.body.classList.contains("teaching"); // it would hide the lesson
const toggle = () => (player.running ? player.pause() : player.play());

const KEYS = [
  { keys: [" "], name: "Space", words: ["play or pause", "播放或暂停"], act: toggle },
  {
    keys: ["ArrowLeft"],
    name: "←",
    words: ["the turn before (with Shift: the event)", "上一个转折（加 Shift：上一个事件）"],
    act: event => player.jump(-1, event.shiftKey),
  },
  {
    keys: ["ArrowRight"],
    name: "→",
    words: ["the next turn (with Shift: the event)", "下一个转折（加 Shift：下一个事件）"],
    act: event => player.jump(1, event.shiftKey),
  },
  { keys: ["Home"], name: "Home", words: ["the beginning", "开头"], act: () => player.seek(0) },
  { keys: ["End", "Escape"], name: "End, Esc", words: ["now", "现在"], act: () => clicks.close() || player.now() },
  {
    keys: ["w", "k", "p", "h"],
    name: "w k p h",
    words: ["write, kill the leader, split the network, heal it", "写入、终止领导者、分裂网络、恢复"],
    act: event => clicks.press(event.key),
    when: canAct,
  },
  {
    keys: [..."123456789"],
    name: "1 – 9",
    words: ["choose a node", "选择节点"],
    act: event => clicks.choose(clicks.situation().names[event.key - 1]),
    when: canAct,
  },
  {
    keys: ["t"],
    name: "t",
    words: ["the events as text", "以文字显示"],
    act: () => asText($("text").hidden),
    when: hasTextView,
  },
  { keys: ["?"], name: "?", words: ["these keys", "这些按键"], act: () => $("help").click() },
];

function scrub(event) {
  if (!event.buttons || !screen.range) return;
  const box = $("timeline").getBoundingClientRect();
  player.seek(shownAt(event.clientX - box.left, screen.range, box.width));
}

function asText(wanted) {
  clicks?.close();
  $("text").hidden = !wanted;
  document.body.classList.toggle("astext", wanted);
  screen?.forget();
}

function copyFrom(area) {
  document.body.append(area);
  area.select();
  document.execCommand("copy");
  area.remove();
}

async function copy() {
  const [from, to] = (screen.range ?? [-1, Infinity]).map(at => history.time.count(at));
  const lines = history.events.slice(from, to).map(({ i, ...event }) => `${JSON.stringify(event)}\n`);
  try {
    await navigator.clipboard.writeText(lines.join(""));
  } catch {
    copyFrom(element("textarea", { value: lines.join("") })); // some browsers deny the clipboard to file: pages
  }
  $("copy").textContent = pick([`${lines.length} events copied`, `已复制 ${lines.length} 个事件`]);
}

function listen() {
  listenToKeys(KEYS);
  $("play").onclick = toggle;
  $("lag").onclick = () => player.now();
  $("lag").title = $("lag-help").textContent;
  $("back").onclick = () => player.jump(-1);
  $("next").onclick = () => player.jump(1);
  $("pace").onclick = () => (player.pace = PACES[(PACES.indexOf(player.pace) + 1) % PACES.length]);
  $("copy").onclick = copy;
  $("told").onclick = () => document.body.classList.toggle("asking");
  $("enough").onclick = () => document.body.classList.remove("asking");
  $("timeline").onpointerdown = event => {
    $("timeline").setPointerCapture(event.pointerId);
    scrub(event);
  };
  $("timeline").onpointermove = scrub;
  const nodeOf = event => event.target.closest("[data-node]")?.dataset.node;
  $("stage").onclick = event => (nodeOf(event) ? clicks.choose(nodeOf(event), event.detail > 0) : clicks.close());
  $("logs").onclick = event => {
    const [index, term] = (event.target.closest("[data-entry]")?.dataset.entry ?? "").split(" ").map(Number);
    const first = index && written(history, { index, term });
    if (first) player.show(first);
  };
}

// -------------------------------------------------------------------------------------------- start

applyPreferences(options);

const recorded = $("recording");
if (recorded) startRecording();
else if (!document.documentElement.dataset.playground) startLive();
