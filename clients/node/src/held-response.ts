import type { OutgoingHttpHeader, OutgoingHttpHeaders, ServerResponse } from "node:http";

import { messageOf, warn } from "./errors.js";
import { isEventStream, JOINED_HEADER, MAX_HELD_BYTES, ROLLBACK_ONLY_HEADER } from "./headers.js";
import { wrap } from "./hook.js";
import { objectionTo, refusalOf } from "./incoming.js";
import type { Scope } from "./scope.js";

const FAILED_DEPENDENCY = 424;

type Method = (...args: unknown[]) => unknown;
type Output = "writeHead" | "flushHeaders" | "write" | "end";

/**
 * - `holding`: output is collected.
 * - `streaming`: output passes, except for the end, which is checked too.
 * - `passing`: everything passes.
 * - `refused`: the application's output is dropped.
 */
type Phase = "holding" | "streaming" | "passing" | "refused";

/**
 * Keeps a response back until its scope's work has ended, and replaces a false success with 424.
 * To the application, and to middleware above or below, it looks as if it had been sent.
 */
export class HeldResponse {
  readonly #response: ServerResponse;
  readonly #scope: Scope;
  /** The methods as they were before, which may be those of other middleware. */
  readonly #next: Record<Output, Method>;
  /** The headers of earlier middleware, which a refusal keeps. */
  readonly #earlierHeaders: OutgoingHttpHeaders;
  #phase: Phase = "holding";
  #held: [Output, unknown[]][] = [];
  #bytes = 0;
  /** Set once the application has committed itself to a status. */
  #head: { statusCode: number; statusMessage: string } | undefined;
  #hasEnded = false;
  #isChecking = false;
  #isReleased = false;
  /** Whether the head tells the caller to roll back. Later failures then add nothing. */
  #isMarked = false;

  constructor(response: ServerResponse, scope: Scope) {
    this.#response = response;
    this.#scope = scope;
    this.#earlierHeaders = response.getHeaders();
    this.#next = {
      writeHead: this.#intercept("writeHead"),
      flushHeaders: this.#intercept("flushHeaders"),
      write: this.#intercept("write"),
      end: this.#intercept("end"),
    };
    this.#pretendSent();
    wrap(response, "destroy", (_, args, destroy) => {
      this.fail(args[0] ?? "it destroyed the response");
      return destroy(...args);
    });
    // A handler may never respond once its caller has left.
    response.once("close", scope.end.bind(scope));
    if (response.destroyed) scope.end();
    scope.isResponding = true;
    scope.onRollbackOnly = () => {
      if (this.#phase === "streaming" && !this.#isMarked) response.destroy();
    };
  }

  /** Reports an error of the application. At once, because its framework may close the socket. */
  fail(error: unknown): void {
    if (!this.#isSuccess || this.#phase === "passing" || this.#phase === "refused") return;
    this.#scope.work.reportFailure(`the application failed: ${messageOf(error)}`);
    this.#scope.work.close();
    this.#conclude(this.#scope.rollbackReason);
  }

  get #isSuccess(): boolean {
    return this.#head !== undefined && this.#head.statusCode < 400;
  }

  #intercept(name: Output): Method {
    const response = this.#response;
    const next = (response[name] as Method).bind(response);
    wrap(response, name, (_, args) => {
      if (this.#phase === "streaming" && name === "end") this.#phase = "holding";
      if (this.#phase === "holding") return this.#hold(name, args);
      if (this.#phase !== "refused") return next(...args);
      if (name === "end") this.#scope.isResponding = false;
      drop(args);
      return name === "write" || response;
    });
    return next;
  }

  #pretendSent(): void {
    const response = this.#response;
    const prototype = Object.getPrototypeOf(response) as object;
    const pretend = (name: string, isSo: () => boolean): void => {
      Object.defineProperty(response, name, {
        configurable: true,
        get: (): unknown =>
          (this.#phase === "holding" && isSo()) || Reflect.get(prototype, name, response),
      });
    };
    pretend("headersSent", () => this.#head !== undefined);
    pretend("writableEnded", () => this.#hasEnded);
    for (const name of ["setHeader", "appendHeader", "removeHeader"] as const) {
      wrap(response, name, (_, args, change) => {
        if (this.#phase === "holding" && this.#head) throw headersSentError();
        return change(...args);
      });
    }
  }

  #hold(name: Output, args: unknown[]): unknown {
    const response = this.#response;
    if (name === "writeHead") {
      if (this.#head) {
        // Middleware that reads Node's private `_header` asks for the implicit head again.
        if (args.length === 1 && args[0] === this.#head.statusCode) return response;
        throw headersSentError();
      }
      applyHead(response, args);
    }
    const isData = name === "write" || (name === "end" && args[0] && typeof args[0] !== "function");
    if (isData) this.#bytes += byteLength(args);
    this.#head ??= { statusCode: response.statusCode, statusMessage: response.statusMessage };
    this.#scope.work.seal();
    this.#hasEnded ||= name === "end";
    const hasRoom = this.#bytes <= MAX_HELD_BYTES;
    if (name === "writeHead") this.#held.push([name, [response.statusCode]]);
    else this.#held.push([name, name === "write" && hasRoom ? acknowledged(args) : args]);
    if (this.#hasEnded || !hasRoom || isEventStream(response.getHeader("content-type")))
      void this.#check();
    return name === "write" ? hasRoom : response;
  }

  async #check(): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    const isStream = !this.#hasEnded;
    let objection = await objectionTo(this.#scope, isStream);
    if (isStream && this.#hasEnded) objection ??= await objectionTo(this.#scope);
    this.#isChecking = false;
    if (this.#phase === "holding") this.#conclude(objection);
  }

  #conclude(objection: string | undefined): void {
    if (this.#hasEnded) this.#scope.isResponding = false;
    this.#isMarked ||= objection !== undefined && !this.#isSuccess && !this.#isReleased;
    try {
      if (objection === undefined || this.#isMarked) this.#release();
      else this.#refuse(objection);
    } catch (error) {
      // Node would have thrown this to the application, as for an invalid status.
      warn(`cannot send the response in transaction ${this.#scope.xid}: ${messageOf(error)}`);
      this.#phase = "refused";
      this.#response.destroy();
    }
  }

  #release(): void {
    this.#phase = "passing";
    const owesDrain = !this.#isReleased && this.#bytes > MAX_HELD_BYTES;
    if (!this.#isReleased) this.#adjustHeaders();
    this.#isReleased = true;
    Object.assign(this.#response, this.#head);
    const results = this.#held.splice(0).map(([name, args]) => this.#next[name](...args));
    if (this.#hasEnded) return;
    this.#phase = "streaming";
    if (owesDrain && !results.includes(false)) this.#response.emit("drain");
  }

  #adjustHeaders(): void {
    if (!this.#response.headersSent) this.#response.setHeader(JOINED_HEADER, this.#scope.xid);
    if (this.#isMarked) this.#response.setHeader(ROLLBACK_ONLY_HEADER, "1");
    // With a length, the caller would take the body for complete before its end has been checked.
    if (!this.#hasEnded && this.#response.hasHeader("content-length")) {
      this.#response.removeHeader("content-length");
    }
  }

  #refuse(objection: string): void {
    const response = this.#response;
    this.#phase = "passing";
    for (const [, args] of this.#held.splice(0)) drop(args);
    // The status has gone out, so all that is left is to keep the body from looking complete.
    if (this.#isReleased) response.destroy();
    else this.#sendRefusal(refusalOf(this.#scope, objection));
    this.#phase = "refused";
    if (this.#bytes > MAX_HELD_BYTES) response.emit("drain");
  }

  #sendRefusal(text: string): void {
    const response = this.#response;
    for (const name of response.getHeaderNames()) response.removeHeader(name);
    response.statusMessage = "";
    this.#next.writeHead(FAILED_DEPENDENCY, {
      ...this.#earlierHeaders,
      [JOINED_HEADER]: this.#scope.xid,
      [ROLLBACK_ONLY_HEADER]: "1",
      "content-type": "text/plain; charset=utf-8",
      "content-length": Buffer.byteLength(text),
      // After an error, Express destroys the socket without waiting for a compressor.
      "cache-control": "no-store, no-transform",
      ...(response.req.httpVersionMajor === 1 && { connection: "close" }),
    });
    this.#next.end(text);
  }
}

/** Does what `writeHead` does to the response's fields, so that bad headers throw as usual. */
function applyHead(response: ServerResponse, [status, ...rest]: unknown[]): void {
  response.statusCode = status as number;
  if (typeof rest[0] === "string") response.statusMessage = rest[0];
  const headers = rest.find((arg) => typeof arg === "object" && arg !== null) ?? {};
  if (!Array.isArray(headers)) {
    for (const [name, value] of Object.entries(headers)) {
      response.setHeader(name, value as OutgoingHttpHeader);
    }
    return;
  }
  const list = (Array.isArray(headers[0]) ? headers.flat() : headers) as string[];
  const names = list.filter((_, index) => index % 2 === 0);
  for (const name of names) response.removeHeader(name);
  for (const [index, name] of names.entries()) {
    response.appendHeader(name, list[2 * index + 1] ?? "");
  }
}

function byteLength([chunk, encoding]: unknown[]): number {
  const given = typeof encoding === "string" ? (encoding as BufferEncoding) : undefined;
  return Buffer.byteLength(chunk as string, given);
}

/** Calls back now, since a writer that waits for that would never end. It may reuse its buffer. */
function acknowledged(args: unknown[]): unknown[] {
  if (typeof args.at(-1) !== "function") return args;
  drop(args);
  return args.slice(0, -1).map((arg) => (arg instanceof Uint8Array ? Buffer.from(arg) : arg));
}

function drop(args: unknown[]): void {
  const callback = args.at(-1);
  if (typeof callback === "function") process.nextTick(callback);
}

function headersSentError(): Error {
  const error = new Error("Cannot change headers after they are sent to the client");
  return Object.assign(error, { code: "ERR_HTTP_HEADERS_SENT" });
}
