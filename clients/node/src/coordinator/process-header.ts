// What `accede status` shows of this process.

import { hostname } from "node:os";
import { basename } from "node:path";

import { hasSafetyLevel } from "../context/checks.js";
import { variable } from "./settings.js";

/** Not read from package.json, which a bundle lacks. A test compares the two. */
const VERSION = "0.2.0";
const MAX_NAME_CHARACTERS = 100;

const loadedAt = performance.now();
const program = [workingDirectory(), process.argv[1] ?? process.argv0].map((path) => basename(path));

/** Returns the value of the header `accede-process`. */
export function describeProcess(): string {
  const name = variable("OTEL_SERVICE_NAME") ?? program.filter(Boolean).join("/");
  return new URLSearchParams({
    library: "node",
    version: VERSION,
    safety: hasSafetyLevel() ? "1" : "0",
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
