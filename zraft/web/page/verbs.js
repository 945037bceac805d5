// The page's actions, and their equivalent commands.

export const VERBS = {
  write: {
    label: ["Write", "写入"],
    command: ({ key, value, at }) => `zraft kv put ${word(key)} ${word(value)}${at ? ` --at ${at}` : ""}`,
  },
  kill: { label: ["Kill", "终止"], command: ({ node }) => `zraft node kill ${node}` },
  start: { label: ["Start", "启动"], command: ({ node }) => `zraft node start ${node}` },
  restart: { label: ["Restart", "重启"], command: ({ node }) => `zraft node restart ${node}` },
  pause: { label: ["Pause", "暂停"], command: ({ node }) => `zraft node pause ${node}` },
  resume: { label: ["Resume", "继续"], command: ({ node }) => `zraft node resume ${node}` },
  split: { label: ["Cut off", "隔离"], command: ({ nodes }) => `zraft fault partition ${nodes.join(",")}` },
  power: { label: ["Cut power", "断电"], command: ({ node }) => `zraft node kill ${node} --power-cut` },
  slow: { label: ["Slow disk", "磁盘变慢"], command: ({ node }) => `zraft fault disk-slow ${node} --ms 400` },
  full: { label: ["Full disk", "磁盘写满"], command: ({ node }) => `zraft fault disk-full ${node}` },
  clock: { label: ["Fast clock", "时钟变快"], command: ({ node }) => `zraft fault clock ${node} --rate 1.5` },
  heal: { label: ["Heal", "恢复"], command: () => "zraft fault heal --all" },
};

const word = text => (/^[\w./:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

// The four large buttons: what they do depends on who leads at this moment.
export const BUTTONS = [
  { key: "w", label: ["Write", "写入"], act: ({ next }) => ["write", { key: "x", value: `${next}` }] },
  {
    key: "k",
    label: ["Kill the leader", "终止领导者"],
    act: ({ leader }) => leader && ["kill", { node: leader }],
    whyNot: ["There is no leader to kill.", "现在没有领导者可以终止。"],
  },
  {
    key: "p",
    label: ["Split the network", "分裂网络"],
    act: ({ names, leader }) => names.length > 1 && ["split", { nodes: minority(names, leader) }],
    whyNot: ["One node has no network to split.", "只有一个节点，没有网络可以分裂。"],
  },
  { key: "h", label: ["Heal", "恢复"], act: () => ["heal", {}] },
];

// The largest minority that includes the leader.
function minority(names, leader) {
  const first = Math.max(0, names.indexOf(leader));
  const count = Math.max(1, Math.floor((names.length - 1) / 2));
  return Array.from({ length: count }, (_, i) => names[(first + i) % names.length]);
}

// `isReal`: the node is a process, with a disk and clocks that can break.
export function verbsOf(node, next, isReal) {
  const { name } = node;
  if (!node.up) return [["start", { node: name }]];
  if (node.paused)
    return [
      ["resume", { node: name }],
      ["kill", { node: name }],
    ];
  return [
    ["kill", { node: name }],
    ["pause", { node: name }],
    ["restart", { node: name }],
    ["split", { nodes: [name] }],
    ["write", { key: "x", value: `${next}`, at: name }],
    ...(isReal ? ["power", "slow", "full", "clock"] : []).map(verb => [verb, { node: name }]),
  ];
}
