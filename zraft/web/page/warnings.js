// The cluster's problems and the page's own, on both pages. Unlike the picture, they never lag behind: they are about now.

import { pick } from "./language.js";
import { $, element } from "./screen.js";
import { Refused } from "./sources.js";

const EVERY = 2000; // ms

const problemItem = ({ severity, code, text, advice }) =>
  element("li", { className: `is-${severity}` }, element("b", { text: `${severity} ${code}` }), `: ${text}`, element("div", { text: `try: ${advice}` }));

// Say that the page does not work, and offer to load it again. Without a text, take that back.
export function showFailure(text) {
  const again = element("button", { text: pick(["Try again", "重试"]), onclick: () => location.reload() });
  $("failure").replaceChildren(element("span", { text }), again);
  $("failure").hidden = !text;
  document.body.classList.toggle("lost", Boolean(text));
}

// The web process is gone, or refuses the page.
export function showEnd(words = ["The connection has ended.", "连接已结束。"]) {
  showFailure(`${pick(words)} ${pick(["For a new link: zraft dashboard", "获取新链接：zraft dashboard"])}`);
  $("source").textContent = $("source").dataset.short = pick(["not connected", "未连接"]);
}

// `read` returns the answer of /problems, and `also` gets each one.
export async function showProblems(read, signal, also) {
  let shown = "";
  try {
    while (!signal?.aborted && !document.body.classList.contains("lost")) {
      const { problems, unchecked, ...nodes } = await read();
      also?.(nodes);
      if (JSON.stringify([problems, unchecked]) !== shown) {
        shown = JSON.stringify([problems, unchecked]);
        const items = [...problems.map(problemItem), ...unchecked.map(text => element("li", { text }))];
        const title = element("li", { className: "title", text: pick(["Now: zraft cluster status", "现在：zraft cluster status"]) });
        $("warnings").replaceChildren(title, ...items);
        $("warnings").hidden = !items.length;
      }
      await new Promise(done => setTimeout(done, EVERY));
    }
  } catch (error) {
    // `showEnd` says that the connection has ended.
    if (!(signal?.aborted || error instanceof Refused || error instanceof TypeError)) throw error;
  }
}
