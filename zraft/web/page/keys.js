// The keyboard, and the dialog that lists its keys.

import { pick } from "./language.js";
import { $, element } from "./screen.js";

const CONTROLS = "button, summary, [role=button]";

// Whether a key is for the page, and not for the browser or the dialog.
export const isForPage = event => !(event.ctrlKey || event.metaKey || event.altKey || $("keys").open);

// Each row has `keys`, their `name`, `words` that describe them, `act(event)`, and `when()` if it does not
// always work.
export function listenToKeys(rows) {
  const working = () => rows.filter(row => row.when?.() ?? true);
  // A click leaves the focus on a button, unseen. Space must not press that one again.
  let isPointing = false;
  addEventListener("pointerdown", () => (isPointing = true));

  addEventListener("keydown", event => {
    const { key, target } = event;
    const isTyping = target.closest("textarea");
    if (isTyping || /^(Tab|[1-9])$/.test(key)) isPointing = false; // these move the focus
    if (isTyping || !isForPage(event)) return;
    const isPress = key === "Enter" || (key === " " && !isPointing);
    const control = isPress && target.closest(CONTROLS);
    const row = !control && working().find(({ keys }) => keys.includes(key));
    if (row) row.act(event);
    // The browser presses its own controls, but not a shape.
    else if (control instanceof SVGElement) control.dispatchEvent(new MouseEvent("click", { bubbles: true }));
    else return;
    event.preventDefault();
  });

  $("help").onclick = () => {
    const pair = ({ name, words }) => [element("dt", { text: name }), element("dd", { text: pick(words) })];
    $("allkeys").replaceChildren(...working().flatMap(pair));
    $("keys").showModal();
  };
}
