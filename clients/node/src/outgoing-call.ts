import { finished } from "node:stream";

import { checkedRefusal } from "./checks.js";
import { AccedeError, messageOf } from "./errors.js";
import {
  type HeaderReader,
  JOINED_HEADER,
  ROLLBACK_ONLY_HEADER,
  valuesOf,
  WRITTEN_HEADER,
} from "./headers.js";
import { forbidRetry, noteLenientCall } from "./retry.js";
import type { Scope } from "./scope.js";
import { type Body, isStillStreaming } from "./unread-body.js";

/** These ask for the same request at another address, so nothing was done. */
const REDIRECTS = new Set([307, 308]);

export interface ClientOptions {
  /** Roll the transaction back after a failed call, even if the application catches the error. */
  strict?: boolean;
  /** The error statuses that are not failures, such as 404. */
  allow?: readonly number[];
}

/**
 * A call in a global transaction. A response that is marked rollback-only forbids the commit. With
 * a strict client, so does any failure, and the call is pending until it ends.
 */
export class OutgoingCall {
  readonly #scope: Scope;
  readonly #allow: readonly number[];
  readonly #isStrict: boolean;
  readonly #end: () => void;
  /** The method and the address, for messages. */
  name: string;

  constructor(scope: Scope, name: string, { strict = true, allow = [] }: ClientOptions) {
    this.#scope = scope;
    this.#allow = allow;
    this.name = name;
    this.#isStrict = strict;
    this.#end = strict ? scope.work.start(name) : () => undefined;
  }

  /** `request` is what {@link admitWrite} was given. */
  respond(
    request: unknown,
    status: number,
    header: HeaderReader,
    isError: boolean = status >= 400,
  ): void {
    const scope = this.#scope;
    const written = valuesOf(header(WRITTEN_HEADER));
    if (written.includes("1")) scope.noteWrite();
    if (written.includes("0")) scope.writingCalls.delete(request);

    const reason = `${this.name} responded with status ${String(status)}`;
    const isChecked = this.#isStrict && isError;
    if (isChecked && !this.#allow.includes(status)) scope.requestRollback(reason);
    else if (valuesOf(header(ROLLBACK_ONLY_HEADER)).length > 0)
      scope.requestRollback(`${reason}, and must roll back`);
    else if (isChecked && written.includes("1")) {
      const problem = `${reason}, which is allowed, after a write; make it check before it writes`;
      const refusal = checkedRefusal("allowed error after a write", problem);
      if (refusal) scope.requestRollback(refusal);
    }
    this.#end();
  }

  /** For the success of a call that may write. Throws if the call must fail. */
  checkJoined(status: number, header: HeaderReader): void {
    if (!this.#isStrict || REDIRECTS.has(status) || this.#hasJoined(header)) return;
    const problem =
      `the response to ${this.name} does not confirm transaction ${this.#scope.xid} in ` +
      `${JOINED_HEADER}, so a rollback might not undo the call; add the middleware to that ` +
      "service, let gateways pass the x-accede headers, or make the call inside local";
    const refusal = checkedRefusal("unconfirmed call", problem);
    if (!refusal) return;
    this.#scope.requestRollback(refusal);
    throw new AccedeError(refusal);
  }

  /** The callee may or may not have done its work. */
  fail(error: unknown): void {
    if (!this.#isStrict) return;
    // Not the message, in which clients repeat the URL with its credentials.
    const { name, code, cause } = Object(error) as Partial<Record<string, unknown>>;
    const codes = [(Object(cause) as { code?: unknown }).code, code, name];
    const why = codes.find((text) => typeof text === "string") ?? messageOf(error);
    this.#scope.requestRollback(`${this.name} failed: ${why}`);
    this.#end();
  }

  /** A callee that fails in the middle of a stream can only break the connection. */
  watchBody(body: Body, header: HeaderReader): void {
    if (!this.#isStrict) return;
    const { stream } = body;
    const isNodeStream = typeof (Object(stream) as { pipe?: unknown }).pipe === "function";
    if (!isNodeStream && !(stream instanceof ReadableStream)) return;
    const open = { call: this.name, isStillStreaming: () => isStillStreaming(body, header) };
    const end = this.#hasJoined(header) ? this.#scope.work.addBody(open) : undefined;
    finished(stream as NodeJS.ReadableStream, (error) => {
      const isDiscarded = error?.code === "ERR_STREAM_PREMATURE_CLOSE";
      if (!error || isDiscarded) end?.();
      else if (body.isRead()) this.fail(error);
    });
  }

  #hasJoined(header: HeaderReader): boolean {
    // A gateway that has joined may add its own header to that of the service behind it.
    return valuesOf(header(JOINED_HEADER)).includes(this.#scope.xid);
  }
}

/** Precedes a call that may write. */
export function admitWrite(scope: Scope, request: object, name: string, isStrict: boolean): void {
  if (!isStrict) noteLenientCall(name);
  else if (scope.isFinished) throw refuseLateCall(scope, name);
  else forbidRetry(name);
  scope.writingCalls.add(request);
}

/**
 * Returns the error for a call that may write, from a finished scope. The callee's writes would
 * race with the commit. Like a refused write, it fails a stream that has been released.
 */
export function refuseLateCall(scope: Scope, name: string): AccedeError {
  scope.markRollbackOnly(`${name} came too late`);
  return new AccedeError(scope.late.reportRefusal(`send ${name}`));
}

/** Leaves out the credentials and the query. */
export function nameOfRequest(method: string | undefined, address: string): string {
  const url = address.replace(/[?#].*/s, "").replace(/\/\/[^/]*@/, "//");
  return `${(method ?? "GET").toUpperCase()} ${url}`;
}
