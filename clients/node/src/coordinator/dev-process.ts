// Runs `accede dev` for as long as this process holds its input open.

import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import type { Socket } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";

import { AccedeError, messageOf } from "../context/errors.js";
import { parseObject } from "./transport.js";

const START_MS = 60_000;
const STOP_MS = 10_000;
const MAX_LOG_CHARACTERS = 8192;

/** The first line of `accede dev --json`. */
export interface Addresses {
  readonly coordinator: string;
  readonly control: string;
  readonly secret: string;
  readonly databases: readonly [{ readonly url: string }];
}

export interface DevProcess extends Addresses {
  /** The end of what it has logged. */
  log(): string;
  stop(): Promise<void>;
}

export async function startDev(databaseUrl: string, mode: string): Promise<DevProcess> {
  const binary = findBinary();
  const listen = ["--listen", "127.0.0.1:0", "--proxy-listen", "127.0.0.1:0"];
  const args = ["dev", "--database", databaseUrl, "--mode", mode, ...listen];
  const variables = Object.entries(process.env).filter(([name]) => !name.startsWith("ACCEDE_"));
  const env = Object.fromEntries(variables);
  const child = spawn(binary, [...args, "--json", "--until-stdin-closes"], { env });
  let log = "";
  child.stderr.setEncoding("utf8").on("data", (text: string) => {
    log = (log + text).slice(-MAX_LOG_CHARACTERS);
  });
  const ended = new Promise<string>((resolve) => {
    child.on("error", (error) => {
      resolve(
        `cannot be run (${messageOf(error)}); set ACCEDE_BIN to the binary, or run ./dev package ` +
          "--quick in a clone of Accede and install target/package-quick/accede-bin-*.tgz",
      );
    });
    child.on("close", (status, signal) => {
      resolve(`ended with ${signal ?? `status ${String(status)}`}`);
    });
  });
  const killingAfter = async <T>(ms: number, awaited: Promise<T>): Promise<T> => {
    const timer = setTimeout(() => child.kill("SIGKILL"), ms);
    return awaited.finally(() => {
      clearTimeout(timer);
    });
  };
  const stop = async (): Promise<void> => {
    child.stdin.destroy();
    await killingAfter(STOP_MS, ended);
  };

  const line = new Promise<string>((resolve) =>
    createInterface(child.stdout).once("line", resolve),
  );
  const first = await killingAfter(START_MS, Promise.race([line, ended]));
  const addresses = parseObject(first);
  if (!addresses?.control) {
    await stop();
    const problem = child.killed ? "was not ready after a minute" : await ended;
    throw new AccedeError(`\`${binary} dev\` ${problem}\n${log}`.trim());
  }
  // A test that forgets to stop it must still end.
  for (const handle of [child, child.stdin, child.stdout, child.stderr]) (handle as Socket).unref();
  return { ...(addresses as unknown as Addresses), log: () => log, stop };
}

function findBinary(): string {
  if (process.env.ACCEDE_BIN) return process.env.ACCEDE_BIN;
  // If this package is linked, its own directory does not see the project's dependencies.
  for (const from of [join(process.cwd(), "package.json"), __filename]) {
    try {
      return (createRequire(from)("accede-bin") as { path: string }).path;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw error;
    }
  }
  return "accede";
}
