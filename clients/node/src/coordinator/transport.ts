import http from "node:http";
import https from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import type { Json } from "../context/coordinator-calls.js";
import { runIn } from "../context/current.js";
import { messageOf } from "../context/errors.js";
import { describeProcess } from "./process-header.js";
import type { Credentials, Settings } from "./settings.js";

const FIRST_PAUSE_MS = 20;
const LONGEST_PAUSE_MS = 1000;
const TRANSIENT_REFUSALS = new Set([
  "OVERLOADED",
  "LIMIT_REACHED",
  "NOT_LEADER",
  "SHUTTING_DOWN",
  "UNKNOWN_OUTCOME",
]);

/** The coordinator will not do this, and a retry does not help. */
export class Refused extends Error {
  constructor(
    message: string,
    /** The coordinator's code, such as `FORGOTTEN`. */
    readonly refusal?: unknown,
  ) {
    super(message);
  }
}

/** Whether the coordinator does not know the transaction, or no longer. */
export function isForgotten(error: unknown): boolean {
  return error instanceof Refused && ["NOT_BEGUN", "FORGOTTEN"].includes(error.refusal as string);
}

/** Makes the JSON calls of `accede.v1`, at whichever address responds. */
export class Transport {
  readonly #settings: Settings;
  // Not the global agents, which can be set to use the environment's HTTP proxy.
  readonly #plain = new http.Agent({ keepAlive: true });
  readonly #secure = new https.Agent({ keepAlive: true });
  /** The index of the address that responded last. */
  #preferred = 0;

  constructor(settings: Settings) {
    this.#settings = settings;
  }

  /**
   * Repeats the call until `read` accepts a response, it is refused, or the time is up. No attempt
   * is given up during its first `blocksMs`.
   */
  async call<T>(
    method: string,
    body: Json | (() => Json),
    forMs: number,
    read: (body: Json) => T,
    blocksMs = 0,
  ): Promise<T> {
    const { addresses } = this.#settings;
    const credentials = await this.#settings.credentials();
    const deadline = performance.now() + forMs;
    // An address that stays silent must leave time for the others, or for a new connection.
    const shareMs = Math.max(0, forMs - blocksMs) / Math.max(2, addresses.length);
    const attemptMs = Math.ceil(blocksMs + shareMs);
    const problems = new Map<string, string>();
    for (let pause = FIRST_PAUSE_MS; ; pause = Math.min(2 * pause, LONGEST_PAUSE_MS)) {
      const all = [...addresses.entries()];
      for (const [index, address] of all.splice(this.#preferred).concat(all)) {
        const url = new URL(`/accede.v1.${method}`, address);
        const request = typeof body === "function" ? body() : body;
        try {
          const result = read(await this.#post(url, request, credentials, attemptMs));
          this.#preferred = index;
          return result;
        } catch (error) {
          const problem = `${address.origin}: ${messageOf(error)}`;
          if (error instanceof Refused) throw new Refused(problem, error.refusal);
          problems.set(address.origin, problem);
        }
      }
      if (performance.now() + pause >= deadline) throw new Error([...problems.values()].join("; "));
      await sleep(pause);
    }
  }

  async #post(url: URL, body: Json, credentials: Credentials, timeoutMs: number): Promise<Json> {
    const { token, ...tls } = credentials;
    const signal = AbortSignal.timeout(timeoutMs);
    const headers = {
      "content-type": "application/json",
      // A begin then shares the fsync of the transaction's first request.
      "accede-begin": "early",
      "accede-process": describeProcess(),
      ...(token ? { authorization: `Bearer ${token}` } : {}),
    };
    const options = { method: "POST", headers, signal };
    // Outside any context, or it would count as a call that has lost its XID.
    const request = runIn(undefined, () =>
      url.protocol === "https:"
        ? https.request(url, { ...options, ...tls, agent: this.#secure })
        : http.request(url, { ...options, agent: this.#plain }),
    );
    try {
      const response = await exchange(request, body);
      return decode(response.status, response.text);
    } catch (error) {
      throw signal.aborted ? new Error(`no response within ${String(timeoutMs)} ms`) : error;
    }
  }
}

export async function exchange(
  request: http.ClientRequest,
  body: Json,
): Promise<{ status: number; text: string }> {
  const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
    request.on("response", resolve).on("error", reject).end(JSON.stringify(body));
  });
  return { status: response.statusCode ?? 0, text: await text(response) };
}

function decode(status: number, response: string): Json {
  const body = parseObject(response);
  if (status === 200 && body) return body;
  // The coordinator denies access in plain text, before it reads the request.
  if (status === 401 || status === 403) {
    throw new Refused(`HTTP ${String(status)}: ${response.trim().slice(0, 300)}`);
  }
  if (typeof body?.message !== "string") {
    throw new Error(`HTTP ${String(status)}, and the response is not a coordinator's`);
  }
  const isFinal =
    typeof body.refusal === "string" ? !TRANSIENT_REFUSALS.has(body.refusal) : status === 400;
  throw isFinal ? new Refused(body.message, body.refusal) : new Error(body.message);
}

export function parseObject(json: string): Json | undefined {
  try {
    return Object(JSON.parse(json)) as Json;
  } catch {
    return undefined;
  }
}
