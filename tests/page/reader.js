// Go through the open lesson as a reader who never scrolls, and skips what moves. Return the texts that were
// not on the screen while the lesson waited: before the next question was answered, or before the end.
async () => {
  const all = selector => [...document.querySelectorAll(selector)].filter(one => one.checkVisibility());
  const TEXTS = ".script :is(.say, .ask, .answers button, svg)";
  const seen = { top: new Set(), bottom: new Set() }; // a text may be higher than the panel
  const missed = new Set();
  const look = () => {
    const panel = document.querySelector(".script").getBoundingClientRect();
    for (const text of all(TEXTS)) {
      for (const edge of ["top", "bottom"]) {
        const y = text.getBoundingClientRect()[edge];
        if (y > panel.top - 2 && y < Math.min(panel.bottom, innerHeight) + 2) seen[edge].add(text);
      }
    }
  };
  const recall = () => {
    for (const text of all(TEXTS)) if (!seen.top.has(text) || !seen.bottom.has(text)) missed.add(text.textContent);
  };

  for (;;) {
    await new Promise(requestAnimationFrame);
    const [button] = all("#lesson .bar :is(button, a)");
    const [answer] = all(".answers button:enabled");
    if (button?.className === "main" || answer) look();
    if (button ? button.href : answer) recall();
    if (button?.href) return [...missed];
    (button ?? answer)?.click();
  }
}
