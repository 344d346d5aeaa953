import { randomUUID } from "node:crypto";
import { isMap, isSet } from "node:util/types";

import { currentScope } from "../context/current.js";
import { outcomeCheck } from "../context/decision-wait.js";
import { MessageError, messageOf } from "../context/errors.js";
import type { Executor } from "../databases/executor.js";
import { executorOf, type LocalTransaction } from "../databases/local-transaction.js";
import {
  isObjectOfStrings,
  type Message,
  type SignedRequest,
  UUID,
  type Verifier,
} from "./verifier.js";

const MAX_NAME_BYTES = 128;
const MAX_KEY_BYTES = 1024;
const MAX_HEADER_BYTES = 16 * 1024;
const MAX_BODY_BYTES = 64 * 1024;

export interface PublishOptions {
  /** Messages with the same topic and key are delivered one at a time, in commit order. */
  readonly key?: string | number | bigint | undefined;
  readonly headers?: Readonly<Record<string, string>> | undefined;
}

/**
 * Adds a message to a local transaction, and resolves to its id. The body is bytes, text or any
 * other JSON value. Inside a global transaction, the message is sent only if that commits too.
 *
 * On MySQL and MariaDB without the proxy, call this after the write to the row that the key stands
 * for, or the messages of that key may be reordered.
 */
export async function publish(
  local: LocalTransaction,
  topic: string,
  body: unknown,
  options: PublishOptions = {},
): Promise<string> {
  // Checked first, because a row that cannot be sent blocks the rest of its key.
  checkName("topic", topic);
  const key = options.key?.toString() ?? null;
  if (key !== null) checkText("key", key, MAX_KEY_BYTES, "use an id or a hash");
  const { content, isJson } = encodeBody(body);
  checkSize("body", content.length, MAX_BODY_BYTES, "store the data elsewhere and send its id");
  const headers = encodeHeaders(options.headers ?? {}, isJson);

  const executor = await joinedExecutor(local);
  const id = randomUUID();
  await executor.run(
    "INSERT INTO accede_outbox (message_id, topic, ordering_key, headers, body) VALUES " +
      (isPostgres(executor.database) ? "(CAST($1 AS uuid), $2, $3, $4, $5)" : "(?, ?, ?, ?, ?)"),
    [id, topic, key, headers, content],
  );
  return id;
}

/** Records a message in the handler's transaction, and resolves to whether it is new. */
export async function record(
  local: LocalTransaction,
  messageId: string,
  subscription: string,
): Promise<boolean> {
  // MySQL's INSERT IGNORE would truncate a bad value instead of refusing it.
  checkName("subscription name", subscription);
  if (!UUID.test(messageId)) {
    throw new MessageError("the message id is not a UUID; pass the id of a Message");
  }
  const executor = await joinedExecutor(local);
  if (isPostgres(executor.database) && !currentScope()) {
    // The handler has no XID to lose, so the proxy must not refuse its writes.
    await executor.run("SET LOCAL accede.xid = ''", []);
  }
  const values = isPostgres(executor.database) ? "(CAST($1 AS uuid), $2)" : "(?, ?)";
  const into = `INTO accede_inbox (message_id, subscription) VALUES ${values}`;
  const sql = /mysql|mariadb/.test(executor.database)
    ? `INSERT IGNORE ${into}`
    : `INSERT ${into} ON CONFLICT DO NOTHING`;
  const written = await executor.run(sql, [messageId, subscription]);
  // Taking this for a duplicate would lose the message.
  if (typeof written !== "number") {
    throw new MessageError(`the driver for ${executor.database} reports no row count; use another`);
  }
  return written === 1;
}

/** Verifies a request and records its message. Resolves to `undefined` for a duplicate. */
export async function receive(
  local: LocalTransaction,
  verifier: Verifier,
  subscription: string,
  request: SignedRequest,
): Promise<Message | undefined> {
  const message = verifier.message(request);
  return (await record(local, message.id, subscription)) ? message : undefined;
}

/** Inside a global transaction, refuses a connection whose write would outlive a rollback. */
async function joinedExecutor(local: LocalTransaction): Promise<Executor> {
  const executor = await executorOf(local, { what: "the message", Failure: MessageError });
  // An instrumented connection has waited before its BEGIN, and must not wait while it holds locks.
  if (!executor.isHooked) await outcomeCheck();
  const scope = currentScope();
  if (scope?.isFinished) throw new MessageError(scope.late.reportRefusal("write a message"));
  if (scope && !executor.isHooked) {
    throw new MessageError(
      `this connection cannot join the global transaction ${scope.xid}, so the message would not ` +
        "wait for its decision; use an instrumented connection through accede proxy",
    );
  }
  return executor;
}

function isPostgres(database: string): boolean {
  return database.startsWith("postgres");
}

function encodeBody(body: unknown): { content: Buffer; isJson: boolean } {
  if (ArrayBuffer.isView(body)) {
    return { content: Buffer.from(body.buffer, body.byteOffset, body.byteLength), isJson: false };
  }
  if (body instanceof ArrayBuffer) return { content: Buffer.from(body), isJson: false };
  if (typeof body === "string") return { content: utf8("body", body), isJson: false };
  try {
    // For `undefined` or a function, `stringify` returns undefined and `from` throws.
    return { content: Buffer.from(JSON.stringify(body, refuseLoss)), isJson: true };
  } catch (cause) {
    const why = body === undefined ? "it is undefined" : messageOf(cause);
    throw new MessageError(`the body is not a JSON value: ${why}; encode it yourself`, { cause });
  }
}

/** `stringify` would write `{}` or `null` for these. A date or a class's instance keeps its data. */
function refuseLoss(_: string, part: unknown): unknown {
  if (isMap(part) || isSet(part)) throw new Error(`it has a ${isMap(part) ? "Map" : "Set"}`);
  if (isIterator(part)) throw new Error("it has an iterator");
  if (typeof part === "number" && !Number.isFinite(part)) throw new Error(`it has ${String(part)}`);
  return part;
}

/** Such as `map.values().filter(…)`, which reads like an array. */
function isIterator(part: unknown): boolean {
  const { next, [Symbol.iterator]: iterate } = Object(part) as Partial<IterableIterator<unknown>>;
  return typeof next === "function" && typeof iterate === "function";
}

function encodeHeaders(given: unknown, isJson: boolean): string | null {
  if (!isObjectOfStrings(given)) {
    throw new MessageError("the headers are not a plain object of strings; convert them");
  }
  const hasType = Object.keys(given).some((name) => name.toLowerCase() === "content-type");
  const headers = isJson && !hasType ? { ...given, "content-type": "application/json" } : given;
  const parts = Object.entries(headers).flat();
  if (parts.length === 0) return null;
  for (const part of parts) utf8("text of a header", part);
  const json = JSON.stringify(headers);
  checkText("JSON of the headers", json, MAX_HEADER_BYTES, "move data to the body");
  return json;
}

function utf8(what: string, text: string): Buffer {
  // Buffer.from would replace it silently.
  if (!text.isWellFormed()) {
    throw new MessageError(`the ${what} has a lone surrogate; pass valid Unicode`);
  }
  return Buffer.from(text);
}

function checkName(what: string, name: unknown): void {
  if (typeof name !== "string" || !name) {
    throw new MessageError(`the ${what} is empty or not a string; pass a name like "order.placed"`);
  }
  checkText(what, name, MAX_NAME_BYTES, "shorten it");
}

function checkText(what: string, text: string, limit: number, remedy: string): void {
  if (text.includes("\0")) {
    throw new MessageError(`the ${what} has a NUL, which PostgreSQL cannot store; remove it`);
  }
  checkSize(what, utf8(what, text).length, limit, remedy);
}

function checkSize(what: string, bytes: number, limit: number, remedy: string): void {
  if (bytes > limit) {
    throw new MessageError(
      `the ${what} has ${String(bytes)} bytes, over the limit ${String(limit)}; ${remedy}`,
    );
  }
}
