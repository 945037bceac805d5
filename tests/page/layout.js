// What is wrong with the page's layout, as sentences. `mayScroll`: the page as a whole may be higher than the window.
mayScroll => {
  const faults = [];
  const all = selector => [...document.querySelectorAll(selector)].filter(one => one.checkVisibility({ visibilityProperty: true }));
  const box = one => one.getBoundingClientRect();
  const name = one => one.id || one.closest("[data-node]")?.dataset.node || one.textContent.slice(0, 30) || one.tagName;
  const holds = (outer, { left, top, right, bottom }) =>
    left > outer.left - 1 && top > outer.top - 1 && right < outer.right + 1 && bottom < outer.bottom + 1;
  const gap = (a, b) => Math.max(a.left - b.right, b.left - a.right, a.top - b.bottom, b.top - a.bottom);
  const screen = { left: 0, top: 0, right: innerWidth, bottom: innerHeight };

  const root = document.documentElement;
  if (root.scrollWidth > innerWidth) faults.push(`the page is ${root.scrollWidth} wide`);
  if (root.scrollHeight > innerHeight && !mayScroll) faults.push(`the page is ${root.scrollHeight} high`);

  const discs = all(".disc");
  for (const [i, disc] of discs.entries()) {
    const { x, y, width } = box(disc);
    if (!holds(box(document.getElementById("stage")), box(disc))) faults.push(`${name(disc)} is cut off`);
    for (const other of discs.slice(0, i)) {
      if (Math.hypot(box(other).x - x, box(other).y - y) < width + 12) faults.push(`${name(disc)} touches ${name(other)}`);
    }
  }

  const [menu] = all("#menu");
  if (menu) {
    const [chosen] = /n\d/.exec(menu.querySelector("code").textContent);
    const distance = gap(box(menu), box(document.querySelector(`[data-node=${chosen}] .disc`)));
    if (distance < 0 || distance > 30) faults.push(`the menu is ${distance} px from ${chosen}`);
  }

  // A menu may cover the rest. A control in a part that scrolls may need scrolling.
  for (const control of all(menu ? "#menu > *" : "button, a, textarea, .disc, #timeline, #command code, #warnings")) {
    control.scrollIntoView({ block: "nearest", behavior: "instant" });
    const { x, y, width, height } = box(control);
    const top = document.elementFromPoint(x + width / 2, y + height / 2);
    if (!holds(screen, box(control))) faults.push(`${name(control)} is off the screen`);
    else if (!(control.closest(".node, #command") ?? control).contains(top)) faults.push(`${name(top)} covers ${name(control)}`);
  }
  for (const part of all("html, aside, .why, .script")) part.scrollTo({ top: 0, behavior: "instant" });
  return faults;
}
