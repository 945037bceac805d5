// Reads steps of lessons from a file, one in a line, and prints what a Chinese reader is told about each.

import { readFileSync } from "node:fs";
import { seen } from "../../zraft/web/page/seen.js";
import { speak } from "../../zraft/web/page/language.js";

speak("zh");
const steps = readFileSync(process.argv[2], "utf8").trim().split("\n").map(JSON.parse);
for (const step of steps) console.log(seen(step));
