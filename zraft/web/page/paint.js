// Draws a list of shapes. A shape is a plain object: `tag`, `key`, attributes, and `text` or `kids`.
// Elements are kept while their keys are there, and only what has changed is touched.

const SVG = "http://www.w3.org/2000/svg";

export function paint(parent, shapes) {
  const before = parent.drawn ?? new Map();
  const after = new Map();
  shapes.forEach((shape, i) => {
    const { tag, key: given = `${tag} ${i}`, kids, text, ...attributes } = shape;
    const key = after.has(given) ? `${given} ${i}` : given; // two messages may have the same key
    let element = before.get(key);
    if (element?.tagName !== tag) {
      element?.remove();
      element = parent.appendChild(document.createElementNS(SVG, tag));
      element.attributesNow = {};
    }
    before.delete(key);
    after.set(key, element);
    if (element.shapeNow === shape) return;
    element.shapeNow = shape;
    for (const name in attributes) {
      if (element.attributesNow[name] !== attributes[name]) element.setAttribute(name, attributes[name]);
    }
    for (const name in element.attributesNow) if (!(name in attributes)) element.removeAttribute(name);
    element.attributesNow = attributes;
    if (kids) paint(element, kids);
    else if (text !== undefined && element.textNow !== text) element.textContent = element.textNow = text;
  });
  for (const element of before.values()) element.remove();
  parent.drawn = after;
}
