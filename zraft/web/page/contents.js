// The dashboard's second page: queues with their jobs and schedules, classes with their tables, locks and elections.
// It only reads. Whatever comes from the cluster is set as text, never as markup.

import { pick } from "./language.js";
import { applyPreferences } from "./preferences.js";
import { $, element } from "./screen.js";
import { pageToken, readProblems, Refused } from "./sources.js";
import { showEnd, showProblems } from "./warnings.js";

const EVERY = 3000; // ms
const STATES = {
  waiting: ["waiting", "等待中"],
  delayed: ["delayed", "已延迟"],
  running: ["running", "运行中"],
  dead: ["dead", "已死亡"],
};
const JOB_COLUMNS = [["job", "任务"], ["state", "状态"], ["attempts", "尝试次数"], ["value", "值"], ["details", "详情"]];
const token = pageToken();
const drawn = {}; // by part: the answer that is shown. An equal one keeps the selection
const opened = new Set(); // the jobs that are shown in full
let chosen; // the counts of the queue whose jobs are shown

const number = count => (count === null ? "–" : count.toLocaleString(document.documentElement.lang));
const time = text => text?.slice(0, 19).replace("T", " ");
const note = (words, kind = "") => element("p", { className: `note ${kind}`, text: pick(words) });

function size(bytes) {
  if (bytes === null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

// `columns` are pairs of a title and a class; a cell is a text or an element.
function table(columns, rows) {
  const titles = columns.map(([words, className = ""]) => element("th", { className, text: pick(words) }));
  const line = cells => element("tr", {}, ...cells.map((cell, i) => element("td", { className: columns[i][1] ?? "" }, cell)));
  const body = element("tbody", {});
  for (const row of rows) body.append(line(row));
  return element("table", {}, element("thead", {}, element("tr", {}, ...titles)), body);
}

const DRAW = {
  queues({ queues }) {
    if (!queues.length) return [note(["No queue has a job.", "没有队列含有任务。"])];
    const columns = [[["queue", "队列"]], ...Object.values(STATES).map(words => [words, "number"])];
    const rows = queues.map(queue => [
      element("button", { id: `queue ${queue.name}`, text: queue.name, ariaPressed: `${queue.name === chosen.name}`, onclick: event => choose(queue, event.target) }),
      ...Object.keys(STATES).map(state =>
        element("span", { className: state === "dead" && queue.dead ? "bad" : "", text: number(queue[state]) }),
      ),
    ]);
    return [table(columns, rows)];
  },

  jobs({ jobs }) {
    const titles = element("div", { className: "job titles" }, ...JOB_COLUMNS.map(words => element("span", { text: pick(words) })));
    const rows = jobs.toSorted((a, b) => (b.state === "dead") - (a.state === "dead")).map(jobRow);
    const total = Object.keys(STATES).reduce((sum, state) => sum + chosen[state], 0);
    const more = [
      `These are the first ${jobs.length} of ${number(total)} jobs. For more: zraft queue show`,
      `这是 ${number(total)} 个任务中的前 ${jobs.length} 个。查看更多：zraft queue show`,
    ];
    return [titles, ...rows, ...(total > jobs.length ? [note(more)] : [])];
  },

  schedules({ schedules }) {
    if (!schedules.length) return [];
    const columns = [[["queue", "队列"]], [["schedule", "定时计划"]], [["every", "周期"]], [["last period", "上个周期"]], [["next", "下次"]]];
    const rows = schedules.map(one => {
      const next = time(one.next_period) ?? "–";
      const overdue = one.overdue && element("span", { className: "bad", text: pick([`${next} overdue`, `${next} 已逾期`]) });
      return [one.queue, one.name, one.every ?? "–", time(one.last_period) ?? "–", overdue || next];
    });
    return [element("h3", { text: pick(["Schedules (times in UTC)", "定时计划（UTC 时间）"]) }), table(columns, rows)];
  },

  classes({ classes }) {
    if (!classes.length) return [note(["The cluster has no class.", "集群中没有类。"])];
    const columns = [[["class", "类"]], [["version", "版本"], "number"], [["table", "表"]], [["rows", "行数"], "number"], [["data, about", "数据量（约）"], "number"]];
    const rows = classes.flatMap(({ name, version, tables, error }) => {
      const none = error ?? pick(tables ? ["no tables", "没有表"] : ["none: it lives in memory", "无：它保存在内存中"]);
      const cells = tables?.length ? tables.map(one => [one.name, number(one.rows), size(one.bytes)]) : [[none, "", ""]];
      return cells.map((rest, i) => [i ? "" : name, i ? "" : number(version), ...rest]);
    });
    return [table(columns, rows)];
  },

  locks({ locks, more }) {
    const columns = [[["kind", "种类"], "word"], [["name", "名称"]], [["holder", "持有者"]], [["token", "令牌"], "number"], [["waiting, in order", "等待者（按顺序）"]]];
    const rows = locks.map(lock => [
      pick(lock.kind === "lock" ? ["lock", "锁"] : ["election", "选举"]),
      lock.name,
      lock.holder,
      lock.token,
      lock.waiting.join(", ") || "–",
    ]);
    const parts = rows.length ? [table(columns, rows)] : [];
    if (more) return [...parts, note(["There are more, which are left out.", "还有更多，已省略。"])];
    return rows.length ? parts : [note(["No lock is held, and no election runs.", "没有被持有的锁，也没有进行中的选举。"])];
  },
};

// One line, which a click opens.
function jobRow(job) {
  const due = job.due && `${time(job.due)} UTC`;
  const details = [job.worker, job.brief_error, job.state === "delayed" && due].filter(Boolean).join(" · ");
  const cells = [job.label, pick(STATES[job.state]), number(job.attempts), job.value, details];
  const facts = [
    [["id", "ID"], job.id],
    [["id=", "id="], !job.id.endsWith(job.label) && job.label],
    [["attempts", "尝试次数"], number(job.attempts)],
    [["due", "到期时间"], due],
    [["worker", "工作进程"], job.worker],
    [["value", "值"], job.value],
    [["last error", "最近的错误"], job.error],
  ].filter(([, text]) => text);
  const ontoggle = event => (event.target.open ? opened.add(job.id) : opened.delete(job.id));
  return element(
    "details",
    { open: opened.has(job.id), ontoggle },
    element("summary", { id: `job ${job.id}`, className: `job is-${job.state}` }, ...cells.map(text => element("span", { text }))),
    element("dl", {}, ...facts.flatMap(([words, text]) => [element("dt", { text: pick(words) }), element("dd", { text })])),
    ...(job.traceback ? [element("pre", { id: `traceback ${job.id}`, text: job.traceback })] : []),
  );
}

async function read(path) {
  const reply = await fetch(`contents/${path}`, { headers: { "X-Zraft-Token": token }, cache: "no-store" });
  if (!reply.ok) throw new Refused(await reply.text());
  return reply.json();
}

function draw(part, answer, context = "") {
  const key = JSON.stringify([answer, context]);
  if (drawn[part] === key) return;
  drawn[part] = key;
  const { id } = document.activeElement;
  $(part).replaceChildren(...(answer.error ? [note([answer.error, answer.error], "bad")] : DRAW[part](answer)));
  if (id) $(id)?.focus({ preventScroll: true });
}

async function showQueues() {
  const { queues = [], schedules = [], error } = await read("queues");
  queues.sort((a, b) => !a.dead - !b.dead);
  chosen = queues.find(queue => queue.name === chosen?.name) ?? queues[0];
  draw("queues", { queues, error });
  draw("schedules", { schedules });
  $("parts").hidden = false;
  await showJobs();
}

async function showJobs() {
  const queue = chosen;
  const answer = queue && (await read(`jobs?of=${encodeURIComponent(queue.name.toWellFormed())}`));
  if (queue?.name !== chosen?.name) return;
  $("chosen").textContent = queue ? pick([`Jobs of ${queue.name}`, `${queue.name} 的任务`]) : "";
  $("jobs").hidden = !queue;
  if (queue) draw("jobs", answer, chosen);
}

function choose(queue, button) {
  chosen = queue;
  for (const one of $("queues").querySelectorAll("button")) one.ariaPressed = `${one === button}`;
  showJobs().catch(end);
}

// Counting rows reads whole tables, so it is not repeated unasked.
async function showClasses() {
  if ($("recount").ariaDisabled) return;
  $("recount").ariaDisabled = "true"; // `disabled` would take the focus away
  draw("classes", await read("classes"));
  $("recount").ariaDisabled = null;
}

function end(error) {
  if (!(error instanceof Refused || error instanceof TypeError)) throw error;
  showEnd(error instanceof Refused ? ["This page needs a link with full access.", "此页面需要具有完全权限的链接。"] : undefined);
}

async function follow() {
  await showQueues();
  $("recount").onclick = () => showClasses().catch(end);
  $("recount").click();
  for (;;) {
    if (!document.hidden) draw("locks", await read("locks"));
    await new Promise(done => setTimeout(done, EVERY));
    if (!document.hidden) await showQueues();
  }
}

applyPreferences(new URLSearchParams(location.search));
$("nodes").href = `./${location.search}${location.hash}`;
showProblems(() => readProblems(token));
follow().catch(end);
