// What `accede status` shows of this process.

import { hostname } from "node:os";
import { basename } from "node:path";

import { variable } from "./settings.js";

/** Not read from package.json, which a bundle lacks. A test compares the two. */
const VERSION = "0.2.0";
const MAX_NAME_CHARACTERS = 100;

const loadedAt = performance.now();
const program = [workingDirectory(), process.argv[1] ?? process.argv0].map((path) => basename(path));

// In the global registry, so that a second copy of this package reports them too.
const OPT_OUTS = Symbol.for("accede.optOuts");
const shared = globalThis as { [OPT_OUTS]?: Set<string> };
const optOuts = (shared[OPT_OUTS] ??= new Set());

/** Takes an option that is less safe than the default, as the user writes it. */
export function noteOptOut(option: string): void {
  optOuts.add(option);
}

/** Returns the value of the header `accede-process`. */
export function describeProcess(): string {
  const name = variable("OTEL_SERVICE_NAME") ?? program.filter(Boolean).join("/");
  return new URLSearchParams({
    library: "node",
    version: VERSION,
    safety: optOuts.size === 0 ? "1" : "0",
    ...(optOuts.size > 0 && { opted_out: [...optOuts].sort().join() }),
    name: Array.from(name).slice(0, MAX_NAME_CHARACTERS).join(""),
    host: hostname(),
    pid: String(process.pid),
    uptime_ms: String(Math.floor(performance.now() - loadedAt)),
  }).toString();
}

function workingDirectory(): string {
  try {
    return process.cwd();
  } catch {
    // It has been deleted.
    return "";
  }
}
