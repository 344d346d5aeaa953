import { randomBytes } from "node:crypto";
import { finished } from "node:stream";

import { forbidRetry } from "../context/attempts.js";
import { AccedeError, messageOf } from "../context/errors.js";
import type { Scope } from "../context/scope.js";
import { noteOptOut } from "../coordinator/process-header.js";
import {
  CALL_HEADER,
  type HeaderReader,
  JOINED_HEADER,
  redirectsToGet,
  RETRYABLE_HEADER,
  ROLLBACK_ONLY_HEADER,
  TRANSACTION_HEADERS,
  valuesOf,
  writeHeaders,
  WRITTEN_HEADER,
} from "./headers.js";
import { type Body, isStillStreaming } from "./unread-body.js";

/** These ask for the same request at another address, so nothing was done. */
const REDIRECTS = new Set([307, 308]);

/** What the headers of fetch and axios, and the metadata of gRPC, have in common. */
export interface HeaderMap {
  get(name: string): unknown;
  set(name: string, value: string): unknown;
}

export interface ClientOptions {
  /**
   * Roll the transaction back after a failed call, even if the application catches the error.
   * Defaults to true. `accede status --safety` lists a process that passes false.
   */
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
  readonly #endTask: (() => void) | undefined;
  #id: string | undefined;
  /** False if an instrumented client above this one has chosen the id, and expects its echo. */
  #ownsId = false;
  #mayWrite = false;
  /** The method and the address, for messages. */
  name: string;

  constructor(scope: Scope, name: string, { strict, allow = [] }: ClientOptions) {
    this.#scope = scope;
    this.#allow = allow;
    this.name = name;
    this.#isStrict = strict !== false;
    this.#endTask = this.#isStrict ? scope.work.start(name) : undefined;
  }

  /** Replaces whatever transaction and call the headers name. */
  setHeaders(headers: HeaderMap, remove: (name: string) => void, mayWrite: boolean): void {
    const scope = this.#scope;
    const given = String(headers.get(CALL_HEADER));
    for (const name of TRANSACTION_HEADERS) remove(name);
    for (const [name, value] of Object.entries(writeHeaders(scope))) headers.set(name, value);
    this.#mayWrite = mayWrite;
    this.#ownsId = !scope.openCalls.has(given);
    this.#id = this.#ownsId ? randomBytes(8).toString("hex") : given;
    if (this.#ownsId) scope.openCalls.set(this.#id, this);
    headers.set(CALL_HEADER, this.#id);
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
    if (valuesOf(header(RETRYABLE_HEADER)).length > 0) scope.isRetryable = true;

    const reason = `${this.name} responded with status ${String(status)}`;
    const isChecked = this.#isStrict && isError;
    if (isChecked && !this.#allow.includes(status)) scope.requestRollback(reason);
    else if (valuesOf(header(ROLLBACK_ONLY_HEADER)).length > 0)
      scope.requestRollback(`${reason}, and must roll back`);
    else if (isChecked && written.includes("1")) {
      const remedy = "make it check before it writes";
      scope.requestRollback(`${reason}, which is allowed, after a write; ${remedy}`);
    }
    this.#end();
  }

  /** The page to which a gateway or an outer middleware redirects may well confirm the XID. */
  checkRedirect(status: number, header: HeaderReader): void {
    if (!this.#isStrict || !this.#mayWrite || !redirectsToGet(status)) return;
    if (this.#hasJoined(header) && !valuesOf(header(WRITTEN_HEADER)).includes("0")) return;
    this.#scope.requestRollback(
      `${this.name} was redirected with ${String(status)} before the called service confirmed a ` +
        "write, as to a login page; authenticate the call, or use the final URL",
    );
  }

  /** For the success of a call that may write. Throws if the call must fail. */
  checkJoined(status: number, header: HeaderReader): void {
    if (!this.#isStrict || REDIRECTS.has(status)) return;
    const missing = this.#missingConfirmation(header);
    if (!missing) return;
    const refusal = `the response to ${this.name} does not confirm ${missing}`;
    this.#scope.requestRollback(refusal);
    throw new AccedeError(refusal);
  }

  /** The callee may or may not have done its work. */
  fail(error: unknown): void {
    // Not the message, in which clients repeat the URL with its credentials.
    const { name, code, cause } = Object(error) as Partial<Record<string, unknown>>;
    const codes = [(Object(cause) as { code?: unknown }).code, code, name];
    const why = codes.find((text) => typeof text === "string") ?? messageOf(error);
    if (this.#isStrict) this.#scope.requestRollback(`${this.name} failed: ${why}`);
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

  #end(): void {
    if (this.#id && this.#ownsId) this.#scope.openCalls.delete(this.#id);
    this.#endTask?.();
  }

  #missingConfirmation(header: HeaderReader): string | undefined {
    if (!this.#hasJoined(header)) {
      return (
        `transaction ${this.#scope.xid} in ${JOINED_HEADER}, so a rollback might not undo the ` +
        "call; add the middleware to that service, let gateways pass the x-accede headers, or " +
        "make the call inside local"
      );
    }
    if (!this.#id || valuesOf(header(CALL_HEADER)).includes(this.#id)) return undefined;
    return (
      `the call in ${CALL_HEADER}, so it might have run twice; upgrade the called service's ` +
      "package, and let gateways pass the x-accede- headers"
    );
  }

  #hasJoined(header: HeaderReader): boolean {
    // A gateway that has joined may add its own header to that of the service behind it.
    return valuesOf(header(JOINED_HEADER)).includes(this.#scope.xid);
  }
}

/** Takes the options of a new client, and returns whether it is strict. */
export function strictnessOf({ strict }: ClientOptions): boolean {
  if (strict === false) noteOptOut("strict: false");
  return strict !== false;
}

/** Precedes a call that may write. */
export function admitWrite(scope: Scope, request: object, name: string, isStrict: boolean): void {
  if (isStrict && scope.isFinished) throw refuseLateCall(scope, name);
  forbidRetry(name);
  scope.writingCalls.add(request);
  scope.noteProgress();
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
