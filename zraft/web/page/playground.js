// The playground: the core runs in this page, a little ahead of the picture.
//
// The page begins with a recorded opening. Python loads behind it and runs the same seed to the same
// millisecond, so that nothing jumps when it takes over.

import { start } from "./app.js";
import { openClassroom } from "./classroom.js";
import { Core } from "./core.js";
import { $ } from "./screen.js";
import { pick } from "./language.js";
import { showFailure } from "./warnings.js";

const SCALE = 20; // a message flies for half a second, and a heartbeat comes every second
const AHEAD_MS = 100; // the longest flight, and some time for the core
const LOAD_MS = 30_000; // after this, a download may have stalled

const core = new Core();

// `opening`: how its cluster was made (`setup`), its `names`, and what happened first.
// `place`: an earlier one, to go on from: the `actions` so far, and the moment `at`.
function playground({ setup, names, from, now_ms: recorded, events: opening }, place) {
  let known = recorded;
  let actions = place?.actions ?? [];
  let now; // returns the moment that is shown
  const take = ({ events, now_ms: t }) => {
    known = t;
    return [...events, { event: "time.passed", t }];
  };
  const ready = Promise.all([
    core.call("playground.start", setup),
    ...actions.map(action => core.call("playground.act", action)),
    core.call("playground.run", { until_ms: place ? place.at + AHEAD_MS : recorded }), // before the first click
  ]);
  const source = {
    names,
    from,
    at: place?.at,
    get place() {
      if (place && source.waiting) return place;
      return actions.length ? { actions, at: Math.floor(now()) } : undefined; // the opening needs no core
    },
    scale: SCALE,
    scripted: true,
    can: { act: true, fork: true },
    greeting: pick(["There is no leader yet. Which node times out first?", "还没有领导者。哪个节点先超时？"]),
    label: pick(["recorded opening · the core is loading", "录制的开场 · 核心正在加载"]),
    waiting: pick(["waits for the core, which is loading …", "等待核心加载 …"]),
    short: pick(["playground", "试验场"]),
    async *events(moment) {
      now = moment;
      yield place ? (await ready).flatMap(take) : opening;
      await ready;
      if (moment() === Infinity) return; // the core belongs to another view now
      source.waiting = undefined;
      $("source").textContent = pick(["the production core, in this page", "真正的核心代码，就在此页面中"]);
      for (;;) {
        while (moment() + AHEAD_MS < known) await new Promise(requestAnimationFrame);
        if (moment() === Infinity) return;
        yield take(await core.call("playground.run", { until_ms: known + AHEAD_MS }));
      }
    },
    async fork(command, at) {
      const action = { at_ms: at, command: command.replace("zraft ", "") };
      actions = [...actions.filter(one => at > from && one.at_ms <= at), action];
      try {
        const [done, next] = await Promise.all([
          core.call("playground.act", action),
          core.call("playground.run", { until_ms: at + AHEAD_MS }),
        ]);
        return { ...done, events: [...done.events, ...take(next)] };
      } catch (error) {
        return { ok: false, text: error.message };
      }
    },
  };
  return source;
}

const told = name => JSON.parse($(name).textContent);

function home(place) {
  const source = playground(told("opening"), place);
  start(source).catch(fail);
  return source;
}

function fail({ message }) {
  showFailure(pick([`The core does not run: ${message}`, `核心无法运行：${message}`]));
}

async function watchLoading() {
  const timer = setTimeout(() => showFailure(pick(["The core is still loading.", "核心仍在加载。"])), LOAD_MS);
  try {
    await core.call("lesson.course");
    showFailure("");
  } catch (error) {
    fail(error);
  }
  clearTimeout(timer);
}

watchLoading();
openClassroom(core, told("course"), told("tasks"), home, fail);
