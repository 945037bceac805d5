// Runs the production core. One message in is one call of zraft/lab/calls.py; see core.js.

import { loadPyodide } from "./python/pyodide.mjs";

const NOTHING = Uint8Array.of(0, 97, 115, 109, 1, 0, 0, 0); // the smallest program

const answer = load();

async function load() {
  await WebAssembly.compile(NOTHING); // if a policy forbids it, this says so; Pyodide would wait for ever
  const modules = fetch("core.zip").then(reply => reply.arrayBuffer());
  const python = await loadPyodide({ indexURL: new URL("./python/", import.meta.url).href });
  python.unpackArchive(await modules, "zip", { extractDir: "/core" });
  python.runPython("import sys; sys.path.insert(0, '/core')");
  return python.pyimport("zraft.lab.calls").answer;
}

onmessage = async ({ data: { id, name, args } }) => {
  try {
    const call = await answer;
    postMessage({ id, answer: call(name, args, part => postMessage({ id, part })) });
  } catch (error) {
    postMessage({ id, broken: String(error).trim().split("\n").at(-1) }); // the last line of a Python traceback
  }
};
