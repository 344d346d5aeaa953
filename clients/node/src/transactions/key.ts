import { createHash } from "node:crypto";

import type { Calls, Json } from "../context/coordinator-calls.js";
import {
  AccedeError,
  BeginError,
  InProgressError,
  KeyReusedError,
  messageOf,
} from "../context/errors.js";
import { hasCode } from "../context/failures.js";
import { quoted, toDecimal } from "../context/xid.js";
import { fromBase64, toJson, toSortedJson } from "../coordinator/json.js";
import { currentOverrides } from "../coordinator/overrides.js";
import { type KeyDatabase, type Query, queryOf } from "../databases/key-database.js";
import { explainMissingTable } from "../databases/local-transaction.js";
import { retry } from "./retry.js";

const MAX_KEY_BYTES = 255;
const MAX_RESULT_BYTES = 65_536;
/** The result `undefined`, which JSON lacks. An empty one comes from a commit without the key. */
const NOTHING = "undefined";
const STATES = new Set<unknown>(["FRESH", "RUNNING", "DONE", "OTHER_CONTENT"]);
/** Each waits for the decision on a row of another transaction. */
const RECALL: Sql = {
  postgres:
    "UPDATE accede_answer SET answer = answer WHERE message_id = CAST($1 AS uuid) " +
    "RETURNING encode(answer, 'hex')",
  mysql: "SELECT HEX(answer) FROM accede_answer WHERE message_id = ? FOR UPDATE",
};
/** For a duplicate, PostgreSQL returns no row, and MySQL fails. */
const STORE: Sql = {
  postgres:
    "INSERT INTO accede_answer (message_id, answer) VALUES (CAST($1 AS uuid), decode($2, 'hex')) " +
    "ON CONFLICT DO NOTHING RETURNING 1",
  mysql: "INSERT INTO accede_answer (message_id, answer) VALUES (?, UNHEX(?))",
};
/** The drivers' code, and the number that Prisma reports. */
const MYSQL_DUPLICATE = new Set<unknown>(["ER_DUP_ENTRY", "1062"]);

type Sql = Record<"postgres" | "mysql", string>;

export interface KeyOptions {
  /**
   * An idempotency key of up to 255 bytes. Once a transaction with this name and key has committed,
   * a repeat returns its result, which must be JSON, and does not run the work.
   */
  key?: string | null | undefined;
  /** JSON that tells two requests apart. A repeat with another one throws `KeyReusedError`. */
  request?: unknown;
  /**
   * Where the result is kept for a week. Defaults to the one pool that is instrumented. With
   * `false`, only the coordinator remembers the key, for 10 minutes by default. A process
   * without a pool must pass `false`.
   */
  database?: KeyDatabase | false | undefined;
}

/** The idempotency key of one call of `transaction`, through all its attempts. */
export class Key {
  /** The JSON of the latest attempt's result, or `NOTHING`. */
  result: string = NOTHING;
  #isStored = false;
  readonly #what: string;
  readonly #id: string;
  readonly #content: string;
  readonly #query: Query | undefined;

  constructor(name: string, { key, request, database }: KeyOptions) {
    const isText = typeof key === "string" && key !== "" && key.isWellFormed();
    if (!isText || Buffer.byteLength(key) > MAX_KEY_BYTES) {
      throw new TypeError(
        `the key of transaction "${name}" must be a string of 1 to ${String(MAX_KEY_BYTES)} ` +
          "bytes; pass undefined for none",
      );
    }
    this.#what = `the key ${quoted(key)} of transaction "${name}"`;
    const salt = currentOverrides()?.keySalt ?? "";
    const digest = sha256(`accede-key\0${name}\0${key}${salt}`).toString("hex", 0, 16);
    this.#id = digest.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    try {
      this.#content = String(sha256(toSortedJson(request ?? null)).readBigUInt64BE());
    } catch (cause) {
      throw new TypeError(`the request of ${this.#what} is unusable: ${messageOf(cause)}`, {
        cause,
      });
    }
    this.#query = queryOf(database);
    if (!this.#query && database !== false) {
      throw new TypeError(
        `${this.#what} has no database, so a repeat after some minutes would run the work again; ` +
          "instrument a pool that keeps its result, or pass database: false to accept that",
      );
    }
    if (request !== undefined) return;
    throw new TypeError(
      `the key of transaction "${name}" has no request, so a different request with the same key ` +
        "would get the first one's result; pass the option request, or null if the key says it all",
    );
  }

  /** Claims the key for a new transaction, or rolls that back and resolves to the first result. */
  async claim(calls: Calls, xid: string): Promise<{ result: unknown } | undefined> {
    const request = { xid: toDecimal(xid), key: this.#id, content: this.#content };
    const giveUp = (): void => void calls.tryRollBack(xid, "its key could not be claimed");
    const claim = await calls.call("Keys/Claim", request, claimOf).catch((cause: unknown) => {
      giveUp();
      throw new BeginError(`cannot claim ${this.#what}: ${messageOf(cause)}`, { cause });
    });
    if (claim.state === "FRESH") return undefined;
    giveUp();
    if (claim.state === "RUNNING") throw this.#inProgress();
    if (claim.state === "OTHER_CONTENT") throw this.#reused();
    const json = fromBase64(claim.result);
    if (json) return { result: json === NOTHING ? undefined : JSON.parse(json) };
    throw new AccedeError(
      `${this.#what} was committed by someone else, without a result; look it up in your data`,
    );
  }

  /** In a transaction that has joined another, only a database can remember the key. */
  checkCanJoin(): void {
    if (this.#query) return;
    throw new TypeError(
      `${this.#what} needs a database, because it joins another transaction; pass the option ` +
        "database, or give the key to the outermost transaction",
    );
  }

  /** Under the XID: resolves to the result in the database, or else runs the work. */
  async recallOr<T>(work: () => T, signal: AbortSignal | undefined): Promise<Awaited<T>> {
    const [row] = (await this.#run(RECALL)) ?? [];
    signal?.throwIfAborted();
    const stored = row && (JSON.parse(fromHex(Object.values(row)[0])) as Json);
    if (stored && stored.content !== this.#content) throw this.#reused();
    const first = stored?.[NOTHING] ? undefined : stored?.result;
    const result = stored ? (first as Awaited<T>) : await work();
    this.#isStored = stored !== undefined;
    try {
      this.result = result === undefined ? NOTHING : toJson(result, MAX_RESULT_BYTES);
    } catch (cause) {
      throw new TypeError(
        `the transaction rolls back, because its result cannot be kept for ${this.#what}: ` +
          messageOf(cause),
        { cause },
      );
    }
    return result;
  }

  /** Under the XID: writes the result, so that it commits with the work. */
  async store(): Promise<void> {
    if (this.#isStored) return;
    const result = this.result === NOTHING ? `null,"${NOTHING}":true` : this.result;
    const answer = `{"content":"${this.#content}","result":${result}}`;
    const rows = await this.#run(STORE, Buffer.from(answer).toString("hex")).catch(
      (error: unknown) => {
        throw hasCode(error, MYSQL_DUPLICATE) ? this.#inProgress() : error;
      },
    );
    if (this.#query?.isPostgres && rows?.length === 0) throw this.#inProgress();
  }

  async #run(sql: Sql, ...values: string[]): Promise<object[] | undefined> {
    const query = this.#query;
    if (!query) return undefined;
    const text = query.isPostgres ? sql.postgres : sql.mysql;
    const rows = retry(() => query.run(text, [this.#id, ...values]));
    return rows.catch(explainMissingTable("accede_answer", AccedeError));
  }

  #inProgress(): InProgressError {
    return new InProgressError(
      `${this.#what} is in use by a request that has not ended; retry later`,
    );
  }

  #reused(): KeyReusedError {
    return new KeyReusedError(`${this.#what} was used for another request; use a new key`);
  }
}

function claimOf(response: Json): Json {
  if (!STATES.has(response.state)) throw new Error("the response is not a claim");
  return response;
}

function sha256(text: string): Buffer {
  return createHash("sha256").update(text).digest();
}

function fromHex(column: unknown): string {
  return Buffer.from(String(column), "hex").toString();
}
