// Dark or light, and the language: by the address, by an earlier choice, or by the browser.

import { pick, speak } from "./language.js";

// The browser's storage; nothing if it is disabled, as it may be for a file: page.
export function browserStorage() {
  try {
    return localStorage;
  } catch {
    return undefined;
  }
}

const kept = name => browserStorage()?.getItem(name);

function keep(name, value) {
  if (location.protocol !== "file:") browserStorage()?.setItem(name, value);
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
}

export function applyPreferences(options) {
  setTheme(
    options.get("theme") ?? kept("theme") ?? (matchMedia("(prefers-color-scheme: light)").matches ? "light" : "dark"),
  );
  document.getElementById("theme").onclick = () => {
    setTheme(document.documentElement.dataset.theme === "light" ? "dark" : "light");
    keep("theme", document.documentElement.dataset.theme);
  };
  speak(options.get("lang") ?? document.documentElement.dataset.lang ?? kept("lang") ?? navigator.language);
  document.documentElement.lang = pick(["en", "zh-Hans"]);
  Object.assign(document.getElementById("language"), {
    textContent: pick(["中文", "EN"]),
    lang: pick(["zh-Hans", "en"]),
    onclick() {
      keep("lang", pick(["zh", "en"]));
      options.set("lang", pick(["zh", "en"]));
      history.replaceState(history.state, "", `?${options}${location.hash}`); // a page may keep its place in the state
      location.reload();
    },
  });
  for (const one of document.querySelectorAll("[data-zh]")) {
    if (one.ariaLabel) one.title = one.ariaLabel = pick([one.ariaLabel, one.dataset.zh]);
    else one.textContent = pick([one.textContent, one.dataset.zh]);
  }
}
