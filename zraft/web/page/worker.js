// Runs the production core. One message in is one call of zraft/lab/calls.py; see core.js.

import { loadPyodide } from "./python/pyodide.mjs";

const BINARY = "python/pyodide.asm.wasm";
const LIBRARY = "python/python_stdlib.zip";

const answer = load();
answer.catch(() => {}); // each call reports it

// If its own download fails, or its program does not compile, Pyodide waits for ever. So we do both first.
async function load() {
  const [binary, library, modules] = await Promise.all([BINARY, LIBRARY, "core.zip"].map(download));
  await WebAssembly.compile(binary);
  const fromNetwork = fetch;
  globalThis.fetch = async (url, ...more) => {
    if (`${url}`.endsWith(BINARY)) return new Response(binary, { headers: { "Content-Type": "application/wasm" } });
    return `${url}`.endsWith(LIBRARY) ? new Response(library) : fromNetwork(url, ...more);
  };
  const python = await loadPyodide({ indexURL: new URL("./python/", import.meta.url).href });
  python.unpackArchive(modules, "zip", { extractDir: "/core" });
  python.runPython("import sys; sys.path.insert(0, '/core')");
  return python.pyimport("zraft.lab.calls").answer;
}

async function download(path) {
  try {
    const reply = await fetch(path);
    if (!reply.ok) throw new Error(`status ${reply.status}`);
    return await reply.arrayBuffer();
  } catch (error) {
    throw new Error(`the download of ${path} has failed (${error.message})`);
  }
}

onmessage = async ({ data: { id, name, args } }) => {
  try {
    const call = await answer;
    postMessage({ id, answer: call(name, args, part => postMessage({ id, part })) });
  } catch (error) {
    const text = error.message || String(error);
    postMessage({ id, broken: text.trim().split("\n").at(-1) }); // the last line of a Python traceback
  }
};
