// Where events come from. Every source has the same interface:
//
//   names            the nodes
//   label, short     its description, and a one-word version
//   can              { act, fork, warn }: what it lets you do
//   problems()       with `can.warn`: the cluster's problems now
//   events(moment)   an async iterator of arrays of events; `moment()` is the time that is shown,
//                    or Infinity once another source is
//   do(verb, …)      acts now, and returns { ok, text }
//   fork(command, t) or acts at any moment: also returns `events`, which replace all later ones
//   scale            if the source has slow time of its own: screen milliseconds for each real one
//   scripted         someone has chosen each write, so each gets its time on the screen
//   from, greeting   the time at which the picture begins, and the text shown before any event

import { valueIn } from "./address.js";
import { pick } from "./language.js";

// The token in the page's address. A browser does not load a link that differs only there, so we do.
export function pageToken() {
  const token = valueIn(location.hash, "token");
  addEventListener("hashchange", () => valueIn(location.hash, "token") !== token && location.reload());
  return token;
}

export async function readProblems(token, signal) {
  const reply = await fetch("problems", { headers: { "X-Zraft-Token": token }, signal, cache: "no-store" });
  if (!reply.ok) throw new Refused(await reply.text());
  return reply.json();
}

// A live cluster, through the web process of its host, which follows the logs while we are connected.
export async function live(token, signal) {
  const headers = { "X-Zraft-Token": token };
  const answer = await fetch("events", { headers, signal, cache: "no-store" });
  if (!answer.ok) throw new Refused(await answer.text());
  const lines = linesOf(answer.body);
  const first = JSON.parse((await lines.next()).value);
  return {
    ...first,
    label: pick([`live · “${first.cluster}”`, `实时 · “${first.cluster}”`]),
    short: pick(["live", "实时"]),
    live: true,
    async *events() {
      for await (const line of lines) yield JSON.parse(line);
    },
    problems: () => readProblems(token, signal),
    async do(verb, details) {
      const body = JSON.stringify({ verb, ...details });
      try {
        const reply = await fetch("do", {
          method: "POST",
          headers: { ...headers, "Content-Type": "application/json" },
          body,
        });
        return reply.ok ? await reply.json() : { ok: false, text: await reply.text() };
      } catch {
        return { ok: false, text: pick(["no connection to the dashboard", "无法连接到仪表盘"]) };
      }
    },
  };
}

export class Refused extends Error {}

async function* linesOf(stream) {
  const reader = stream.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop();
    yield* parts;
  }
}

// A recording that is embedded in the page: see zraft/web/export.py.
export function unpack(text) {
  const packed = Uint8Array.from(atob(text), letter => letter.charCodeAt(0));
  return new Response(new Blob([packed]).stream().pipeThrough(new DecompressionStream("deflate"))).json();
}

export function recording({ events, ...about }) {
  const contents = about.values ? pick([" · contains keys and values", " · 包含键和值"]) : "";
  return {
    ...about,
    label:
      pick([
        `recording of “${about.cluster}” · ${about.names.length} ${about.names.length === 1 ? "node" : "nodes"}`,
        `“${about.cluster}”的录像 · ${about.names.length} 个节点`,
      ]) + contents,
    short: pick(["recording", "录像"]),
    can: {},
    async *events() {
      yield events;
    },
  };
}
