// Events for what no log tells: that a node has gone together with its supervisor, or its host is out of reach.

export class Reach {
  constructor(history) {
    this.history = history;
    this.before = [];
    this.lost = new Set();
  }

  // Take the nodes that answer and those that are gone, as the cluster's status has them. A node must be gone
  // twice in a row, because the line about an ordinary end is a little slower than the status.
  take({ answering = [], gone = [] }) {
    const { head, time } = this.history;
    const tell = (event, name) => this.history.add([{ t: time.now, event, name }]);
    for (const name of gone.filter(one => this.before.includes(one) && head.nodes[one]?.up)) {
      this.lost.add(name);
      tell("node.unreachable", name);
    }
    for (const name of answering) {
      if (this.lost.delete(name) && !head.nodes[name]?.up) tell("node.reachable", name);
    }
    this.before = gone;
  }
}
