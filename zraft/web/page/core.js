// Python in a Web Worker: the production core, unmodified. Only the playground has it.
//
//   const core = new Core();
//   await core.call("playground.run", { until_ms: 500 })     what the function returns
//   await core.call(name, args, value => …)                  and each value that it yields before
//
// zraft/lab/calls.py lists what can be called. Calls are answered in their order; the first one waits
// until Python is loaded.

export class Core {
  constructor() {
    this.open = new Map(); // number → a call without an answer yet
    this.calls = 0;
  }

  load() {
    if (this.worker) return;
    this.worker = new Worker("worker.js", { type: "module" });
    this.worker.onmessage = ({ data }) => this.receive(data);
    this.worker.onerror = ({ message }) => this.fail(new Error(message || "Python did not load"));
  }

  // End Python, whatever it is doing. The next call loads it again.
  stop(why) {
    this.worker?.terminate();
    this.fail(new Error(why));
    this.worker = this.failure = undefined;
  }

  call(name, args = {}, push = () => {}) {
    if (this.failure) return Promise.reject(this.failure);
    this.load();
    const id = ++this.calls;
    this.worker.postMessage({ id, name, args: JSON.stringify(args) });
    return new Promise((resolve, reject) => this.open.set(id, { resolve, reject, push }));
  }

  receive({ id, part, answer, broken }) {
    const call = this.open.get(id);
    if (part) {
      call.push(JSON.parse(part));
      return;
    }
    this.open.delete(id);
    const { value, error } = answer ? JSON.parse(answer) : { error: { what: broken } };
    if (error) call.reject(new Refusal(error));
    else call.resolve(value);
  }

  fail(error) {
    this.failure = error;
    for (const { reject } of this.open.values()) reject(error);
    this.open.clear();
  }
}

// An error from a called function, with the fields of a command's error: what, why and code.
export class Refusal extends Error {
  constructor({ what, why, code }) {
    super(why ? `${what}: ${why}` : what);
    this.code = code;
  }
}
