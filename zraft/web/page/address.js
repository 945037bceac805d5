// The part of the page's address after the #: a token, or a moment of a recording. This module uses no DOM.

const A_HAIR = 0.01; // just after an event, so that it is included
const UNNOTICED = 5; // ms of screen time

// `t` is the real time. It stands still during a pause for reading, and events may share it, so `shift` has
// the rest of the way, in screen time. A selected event is named by its number.
export function linkTo({ history: { time }, at, event }) {
  const t = time.toReal(at).toFixed(3);
  if (event) return `#t=${t}&event=${event.i}`;
  const near = time.toShown(Number(t)) + A_HAIR;
  const isSame = Math.abs(at - near) < UNNOTICED && time.count(at) === time.count(near);
  return isSame ? `#t=${t}` : `#t=${t}&shift=${(at - near).toFixed(3)}`;
}

// Go to the moment that a link names; return whether it names one.
export function followLink(player, hash) {
  const { events, time } = player.history;
  const [t, shift, number] = ["t", "shift", "event"].map(name => parseFloat(valueIn(hash, name)));
  if (events[number]) player.show(events[number]);
  else if (Number.isFinite(t)) player.seek(time.toShown(t) + A_HAIR + (shift || 0));
  else return false;
  return true;
}

export const valueIn = (hash, name) => new URLSearchParams(hash.slice(1)).get(name) ?? "";
