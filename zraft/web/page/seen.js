// Sentences for the results of lesson steps. The dashboard omits these details.

import { pick } from "./language.js";
import { range, say } from "./words.js";

const FAILURES = {
  unavailable: ["refused: no majority was reached", "被拒绝：联系不到多数节点"],
  unknown_outcome: ["no answer: it may or may not be applied", "没有回答：它可能生效，也可能不生效"],
};

const ROLES = { follower: "跟随者", "pre-candidate": "预候选者", candidate: "候选者", leader: "领导者" };

// The fields of a command's answer that lessons look at.
const FIELDS = {
  code: code => FAILURES[code] ?? [code, code],
  value: value => [`the value is ${value}`, `值是 ${value}`],
  via: node => [`${node} was asked`, `请求发给了 ${node}`],
  served_by: node => [`${node} has answered`, `由 ${node} 回答`],
  elapsed_ms: ms => [`it took ${ms} ms`, `用了 ${ms} 毫秒`],
  median_ms: ms =>
    ms === null ? ["most elections did not end", "多数选举没有结束"] : [`the median is ${ms} ms`, `中位数是 ${ms} 毫秒`],
  worst_ms: ms => [`the longest took ${ms} ms`, `最长的用了 ${ms} 毫秒`],
};

// The events that lessons expect not to happen.
const ABSENT = {
  "commit.advanced": ["The commit index stays where it is.", "提交索引没有前进。"],
  "election.started": ["No election begins.", "没有选举开始。"],
  "election.won": ["No node wins an election.", "没有节点赢得选举。"],
  "entries.appended": ["They append no entry.", "它们没有追加任何条目。"],
  "member.removed": ["No member is removed.", "没有成员被移除。"],
  "role.changed": ["Its role stays the same.", "它的角色没有改变。"],
};

const DETAILS = {
  "term.advanced": e =>
    e.peer
      ? [`${e.node} learns of term ${e.new} from ${e.peer}.`, `${e.node} 从 ${e.peer} 得知任期 ${e.new}。`]
      : [`${e.node} begins term ${e.new}.`, `${e.node} 开始任期 ${e.new}。`],
  "leader.changed": e => [`${e.node} follows ${e.leader}.`, `${e.node} 跟随 ${e.leader}。`],
  "role.changed": e => [`${e.node} is a ${e.new} now.`, `${e.node} 现在是${ROLES[e.new]}。`],
  "entries.appended": e => [
    `${e.node} has entry ${range(e)} from ${e.peer}.`,
    `${e.node} 从 ${e.peer} 得到条目 ${range(e)}。`,
  ],
  "storage.sync_slow": e => [
    `${e.node} has waited ${e.elapsed_ms} ms for its disk.`,
    `${e.node} 等待磁盘用了 ${e.elapsed_ms} 毫秒。`,
  ],
  "commit.advanced": e => [
    `${e.node} learns that entry ${e.new} is safe.`,
    `${e.node} 得知条目 ${e.new} 是安全的。`,
  ],
};

// Describe an expectation that held.
export function seen({ text, told, told_zh: chinese, fields }) {
  const words = text.split(" ");
  if (words[0] === "no" && ABSENT[words[2]]) return pick(ABSENT[words[2]]);
  if (words[0] === "answer") {
    const names = Object.keys(FIELDS).filter(name => words.includes(name));
    return names.map(name => pick(FIELDS[name](fields[name]))).join(pick([", ", "，"])) || told;
  }
  if (!fields.event) return pick([told, chinese || told]);
  return say(fields) || pick(DETAILS[fields.event]?.(fields) ?? [told, chinese || told]);
}

// Why a command failed; nothing if it did not.
export function failure({ fields }) {
  return fields.ok ? "" : pick(FAILURES[fields.code] ?? ["refused", "被拒绝"]);
}
