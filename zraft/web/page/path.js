// The path of a write: the node that accepted it, the disks that stored it, and the replies. Request events
// carry its id; the others refer to its entry, by index and term.

const AROUND = 2000; // events before and after the chosen one

// The steps of the write that an event is about; none if it is about something else.
export function path({ events }, event) {
  const at = events.indexOf(event);
  const near = events.slice(Math.max(0, at - AROUND), at + AROUND);
  const entry = entryOf(event, near);
  if (!entry) return [];
  const requests = near.filter(e => isProposal(e, entry)).map(e => e.request);
  return near.filter(e => (e.request ? requests.includes(e.request) : isAbout(e, entry)));
}

// The event in which a leader appended an entry.
export const written = ({ events }, entry) =>
  events.findLast(e => e.event === "entries.appended" && e.peer === e.node && isAbout(e, entry));

function entryOf(event, near) {
  switch (event.event) {
    case "request.taken":
    case "request.answered":
      return near.find(e => e.request === event.request && e.place === "proposed");
    case "entries.appended":
      return { index: event.last_index, term: termIn(event, event.last_index) };
    case "commit.advanced":
      return event.role === "leader" ? { index: event.new, term: event.term } : undefined;
    default:
      return event.count ? { index: event.first, term: event.message_term } : undefined; // a message
  }
}

const isProposal = (e, { index, term }) => e.place === "proposed" && e.index === index && e.term === term;
const has = (first, last, index) => first <= index && index <= last;

function isAbout(e, { index, term }) {
  switch (e.event) {
    case "entries.appended":
      return has(e.first_index, e.last_index, index) && termIn(e, index) === term;
    case "entries.truncated":
      return has(e.first_index, e.last_index, index);
    case "commit.advanced":
      return e.role === "leader" && has(e.old + 1, e.new, index);
    case "rpc.dropped":
      return has(e.first, e.first + e.count - 1, index);
    default:
      return false;
  }
}

function termIn({ first_index: first, terms, term }, index) {
  for (const [one, count] of terms ?? []) if (index < (first += count)) return one;
  return term;
}
