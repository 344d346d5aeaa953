// `accede/testing`: a real coordinator and proxy for a service's tests, in any test runner.

import { AssertionError } from "node:assert";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, request, type Server } from "node:http";
import type { AddressInfo } from "node:net";

import type { Json } from "./context/coordinator-calls.js";
import { withoutXid } from "./context/current.js";
import { AccedeError, messageOf } from "./context/errors.js";
import { checkDuration, HttpCalls } from "./coordinator/client.js";
import { type DevProcess, startDev } from "./coordinator/dev-process.js";
import {
  currentOverrides,
  type Listener,
  type Overrides,
  setOverrides,
} from "./coordinator/overrides.js";
import { exchange, parseObject } from "./coordinator/transport.js";
import { runTransaction } from "./transactions/run.js";

const SETTLE_MS = 10_000;
const NO_CREDENTIALS = { token: "", caFile: "", certificateFile: "", keyFile: "" };

export interface EnvironmentOptions {
  /** The database itself, which is created if missing. Defaults to `ACCEDE_TEST_DATABASE_URL`. */
  readonly databaseUrl?: string | undefined;
  /** The proxy's mode. Defaults to "at". */
  readonly mode?: "at" | "held" | "xa";
}

let isStarting = false;

/**
 * Starts `accede dev` on a database. Until `stop`, it is the default coordinator, and all `Actions`
 * of this process are served on a loopback port, whatever their URL and secret.
 */
export async function startEnvironment(options: EnvironmentOptions = {}): Promise<Environment> {
  const { databaseUrl = process.env.ACCEDE_TEST_DATABASE_URL, mode = "at" } = options;
  if (typeof options !== "object" || !databaseUrl) {
    throw new TypeError(
      "startEnvironment needs a database; pass { databaseUrl }, or set ACCEDE_TEST_DATABASE_URL",
    );
  }
  if (isStarting || currentOverrides()) {
    throw new AccedeError("this process already has an environment; share it, or stop it first");
  }
  isStarting = true;
  try {
    const dev = await startDev(databaseUrl, mode);
    const server = createServer().listen(0, "127.0.0.1").unref();
    server.on("connection", (socket) => socket.unref());
    await once(server, "listening");
    return new Environment(dev, server);
  } finally {
    isStarting = false;
  }
}

class Environment {
  /** The database through the proxy. Give it to the service. */
  readonly databaseUrl: string;
  readonly coordinator: string;
  /** Signs messages and callbacks. It is `WEBHOOK_SECRET`, if that was set. */
  readonly secret: string;
  readonly #dev: DevProcess;
  readonly #server: Server;
  readonly #overrides: Overrides;
  readonly #earlierCoordinator = process.env.ACCEDE_COORDINATOR;
  #stopped: Promise<void> | undefined;

  constructor(dev: DevProcess, server: Server) {
    this.databaseUrl = dev.databases[0].url;
    this.coordinator = dev.coordinator;
    this.secret = dev.secret;
    this.#dev = dev;
    this.#server = server;
    const calls = new HttpCalls({ addresses: dev.coordinator, ...NO_CREDENTIALS });

    const listeners: Listener[] = [];
    server.on("request", (incoming, response) => {
      const listener = listeners[Number(incoming.url?.split("/")[1])];
      if (listener) listener(incoming, response);
      else response.writeHead(404).end("no Actions are served at this URL");
    });
    const origin = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}`;
    const serve = (listener: Listener): string =>
      `${origin}/${String(listeners.push(listener) - 1)}`;
    this.#overrides = { calls, secret: dev.secret, keySalt: randomUUID(), serve };
    setOverrides(this.#overrides);
    process.env.ACCEDE_COORDINATOR = dev.coordinator;
  }

  /** Waits for every transaction, undo, confirm, cancel and message, or says what is left. */
  async settle({ timeoutMs = SETTLE_MS }: { timeoutMs?: number } = {}): Promise<void> {
    checkDuration("timeoutMs", timeoutMs);
    await this.#control("settle", { timeout_ms: Math.ceil(timeoutMs) });
  }

  /** Delivers a topic's messages to a URL on loopback. */
  async subscribe(topic: string, url: string | URL): Promise<void> {
    await this.#control("subscribe", { topic, url: String(url) });
  }

  /** Call this before the topic's server stops, or later tests cannot settle. */
  async unsubscribe(topic: string): Promise<void> {
    const { calls } = this.#overrides;
    const read = (response: Json): Json[] => response.subscriptions as Json[];
    for (const found of await calls.call("Operator/ListSubscriptions", {}, read)) {
      const request = { name: found.name, by: "a test", reason: "its server stops" };
      if (found.topic === topic)
        await calls.call("Operator/RemoveSubscription", request, () => undefined);
    }
  }

  /** Runs `work` in a global transaction, rolls that back, and fails if any table has changed. */
  async rolledBack<T>(work: (xid: string) => T): Promise<Awaited<T>> {
    const before = await this.#snapshot();
    const rollback = new Error("the test rolls it back");
    let result!: Awaited<T>;
    const body = async (xid: string): Promise<never> => {
      result = await work(xid);
      throw rollback;
    };
    await withoutXid(() => runTransaction(this.#overrides.calls, "rolledBack", body)).catch(
      (error: unknown) => {
        if (error !== rollback) throw error;
      },
    );
    const after = await this.#snapshot();
    const tables = Object.keys({ ...before, ...after });
    const changed = tables.filter((table) => before[table] !== after[table]).sort();
    if (changed.length === 0) return result;
    throw new AssertionError({
      message:
        `the rollback left changes in ${changed.join(", ")}; look for a write without the XID, ` +
        "or a cancel that does not undo its action",
    });
  }

  /** Makes all idempotency keys of this process new again. Call it between tests that share keys. */
  forgetKeys(): void {
    this.#overrides.keySalt = randomUUID();
  }

  /** Close the service's pools first, because their connections end with the proxy. */
  stop(): Promise<void> {
    return (this.#stopped ??= this.#stop());
  }

  async #stop(): Promise<void> {
    setOverrides(undefined);
    if (this.#earlierCoordinator === undefined) delete process.env.ACCEDE_COORDINATOR;
    else process.env.ACCEDE_COORDINATOR = this.#earlierCoordinator;
    await this.#dev.stop();
    this.#server.close().closeAllConnections();
  }

  async #snapshot(): Promise<Json> {
    await this.settle();
    return (await this.#control("snapshot", {})).tables as Json;
  }

  /** Not with `fetch`, which tests often replace. */
  async #control(verb: string, body: Json): Promise<Json> {
    const options = {
      method: "POST",
      headers: { "content-type": "application/json" },
      agent: false,
    };
    const sent = exchange(request(new URL(verb, this.#dev.control), options), body);
    const { status, text } = await sent.catch((cause: unknown) => {
      const message = `accede dev does not respond: ${messageOf(cause)}\n${this.#dev.log()}`;
      throw new AccedeError(message.trim(), { cause });
    });
    const response = parseObject(text);
    if (status === 200 && response) return response;
    throw new AccedeError(typeof response?.message === "string" ? response.message : text);
  }
}

export type { Environment };
