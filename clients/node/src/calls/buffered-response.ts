import type { OutgoingHttpHeader, OutgoingHttpHeaders, ServerResponse } from "node:http";

import { bound } from "../context/current.js";
import { messageOf, warn } from "../context/errors.js";
import { wrap } from "../context/hook.js";
import type { Scope } from "../context/scope.js";
import { isEventStream, MAX_BUFFERED_BYTES, ROLLBACK_ONLY_HEADER } from "./headers.js";
import type { Ending, JoinedRequest, Objection } from "./joined-request.js";

const FAILED_DEPENDENCY = 424;
const BODY_HEADERS = ["content-type", "content-encoding"];

type Method = (...args: unknown[]) => unknown;
type Output = "writeHead" | "flushHeaders" | "write" | "end";

/**
 * - `buffering`: output is collected.
 * - `streaming`: output passes, except for the end, which is checked too.
 * - `passing`: everything passes.
 * - `refused`: the application's output is dropped.
 */
type Phase = "buffering" | "streaming" | "passing" | "refused";

/**
 * Keeps a response back until its scope's work has ended, and replaces a false success with 424.
 * To the application, and to middleware above or below, it looks as if it had been sent.
 */
export class BufferedResponse {
  readonly #response: ServerResponse;
  readonly #request: JoinedRequest;
  readonly #scope: Scope;
  readonly #destroy: (error?: Error) => unknown;
  /** The methods as they were before, which may be those of other middleware. */
  readonly #next: Record<Output, Method>;
  /** The headers of earlier middleware, which a refusal keeps. */
  readonly #earlierHeaders: OutgoingHttpHeaders;
  #phase: Phase = "buffering";
  #buffer: [Output, unknown[]][] = [];
  #bytes = 0;
  /** Set once the application has committed itself to a status. */
  #head: { statusCode: number; statusMessage: string } | undefined;
  #hasEnded = false;
  #isChecking = false;
  #isReleased = false;
  #isClosed = false;
  /** Whether the head tells the caller to roll back. Later failures then add nothing. */
  #isMarked = false;
  /** The rollback that must reach the coordinator before the connection breaks. */
  #aborting: Promise<unknown> | undefined;

  constructor(response: ServerResponse, request: JoinedRequest) {
    const { scope } = request;
    this.#response = response;
    this.#request = request;
    this.#destroy = response.destroy.bind(response);
    this.#scope = scope;
    this.#earlierHeaders = response.getHeaders();
    this.#next = {
      writeHead: this.#intercept("writeHead"),
      flushHeaders: this.#intercept("flushHeaders"),
      write: this.#intercept("write"),
      end: this.#intercept("end"),
    };
    this.#pretendSent();
    wrap(response, "destroy", (_, [error]) => {
      void this.fail(error ?? "it destroyed the response");
      this.#abort(error as Error | undefined);
      return response;
    });
    // A handler may never respond once its caller has left.
    const onClose = (): void => {
      this.#isClosed = true;
      scope.end();
      if (this.#phase === "buffering" && !this.#isReleased) void request.abort();
    };
    response.prependOnceListener("close", onClose);
    if (response.destroyed) onClose();
    response.on("newListener", (event) => {
      if (event === "finish" || event === "close") scope.work.noteWaitForResponse();
    });
    scope.isResponding = true;
    scope.onRollbackOnly = () => {
      if (this.#phase === "streaming" && !this.#isMarked) response.destroy();
    };
  }

  /**
   * Reports an error of the application. At once, because its framework may close the socket. That
   * should wait for the promise, if one is returned.
   */
  fail(error: unknown): Promise<unknown> | undefined {
    if (!this.#head) this.#request.noteException(error);
    const isUnfinished = this.#phase === "buffering" || this.#phase === "streaming";
    if (isUnfinished && this.#head && endingOf(this.#head.statusCode) === "success") {
      const problem = `the application failed: ${messageOf(error)}`;
      // The caller of a stream sees it break, and may repeat the request.
      if (!this.#isReleased || !this.#scope.isSafeToRepeat) this.#scope.work.reportFailure(problem);
      this.#scope.work.close();
      this.#conclude({ reason: this.#scope.rollbackReason ?? problem, replacesResponse: true });
    }
    return this.#aborting;
  }

  /** Breaks the connection. That is no failure after the end, or if the caller has stopped reading. */
  #abort(error?: Error): void {
    const isOver = this.#isClosed || this.#phase === "passing";
    if (!isOver) {
      this.#phase = "refused";
      this.#aborting ??= this.#request.abort();
      this.#request.end();
    }
    if (this.#aborting) void this.#aborting.then(() => this.#destroy(error));
    else this.#destroy(error);
  }

  #intercept(name: Output): Method {
    const response = this.#response;
    const next = (response[name] as Method).bind(response);
    wrap(response, name, (_, args) => {
      if (this.#phase === "streaming" && name === "end") this.#phase = "buffering";
      if (this.#phase === "buffering") return this.#collect(name, args);
      if (this.#phase !== "refused") return next(...args);
      if (name === "end") this.#scope.isResponding = false;
      drop(args);
      // Without backpressure, an endless source would keep the rollback from being sent.
      return name === "write" ? !this.#aborting : response;
    });
    // Earlier middleware, such as a session store, may use the database before it ends the response.
    // As late work, it would wait for the caller, which waits for the response.
    return name === "end" ? bound(undefined, next) : next;
  }

  #pretendSent(): void {
    const response = this.#response;
    const prototype = Object.getPrototypeOf(response) as object;
    const pretend = (name: string, isSo: () => boolean): void => {
      Object.defineProperty(response, name, {
        configurable: true,
        get: (): unknown =>
          (this.#phase === "buffering" && isSo()) || Reflect.get(prototype, name, response),
      });
    };
    pretend("headersSent", () => this.#head !== undefined);
    pretend("writableEnded", () => this.#hasEnded);
    for (const name of ["setHeader", "appendHeader", "removeHeader"] as const) {
      wrap(response, name, (_, args, change) => {
        if (this.#phase === "buffering" && this.#head) throw headersSentError();
        return change(...args);
      });
    }
  }

  #collect(name: Output, args: unknown[]): unknown {
    const response = this.#response;
    if (name === "writeHead") {
      if (this.#head) {
        // Middleware that reads Node's private `_header` asks for the implicit head again.
        if (args.length === 1 && args[0] === this.#head.statusCode) return response;
        throw headersSentError();
      }
      applyHead(response, args);
    }
    if (isData(name, args)) this.#bytes += byteLength(args);
    if (!this.#head) this.#request.notePassedOn((header) => response.getHeader(header));
    this.#head ??= { statusCode: response.statusCode, statusMessage: response.statusMessage };
    this.#scope.work.seal();
    if (name === "end" && typeof args.at(-1) === "function") this.#scope.work.noteWaitForResponse();
    this.#hasEnded ||= name === "end";
    const hasRoom = this.#bytes <= MAX_BUFFERED_BYTES;
    if (name === "writeHead") this.#buffer.push([name, [response.statusCode]]);
    else this.#buffer.push([name, name === "write" && hasRoom ? acknowledged(args) : args]);
    if (this.#hasEnded || !hasRoom || isEventStream(response.getHeader("content-type")))
      void this.#check(this.#head.statusCode);
    return name === "write" ? hasRoom : response;
  }

  async #check(status: number): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    const isStream = !this.#hasEnded;
    // A task must count as late from the moment at which the scope finishes.
    if (!isStream && !this.#isReleased) this.#scope.isResponding = false;
    let objection = await this.#request.finish(status, endingOf(status), isStream);
    if (isStream && this.#hasEnded)
      objection ??= await this.#request.finish(status, endingOf(status));
    this.#isChecking = false;
    if (this.#phase === "buffering") this.#conclude(objection);
  }

  #conclude(objection: Objection | undefined): void {
    if (this.#hasEnded) this.#scope.isResponding = false;
    this.#isMarked ||= objection?.replacesResponse === false && !this.#isReleased;
    try {
      if (objection === undefined || this.#isMarked) this.#release();
      else this.#refuse(objection);
    } catch (error) {
      // Node would have thrown this to the application, as for an invalid status.
      warn(`cannot send the response in transaction ${this.#scope.xid}: ${messageOf(error)}`);
      this.#phase = "refused";
      this.#abort();
    }
  }

  #release(): void {
    this.#phase = "passing";
    const owesDrain = !this.#isReleased && this.#bytes > MAX_BUFFERED_BYTES;
    if (!this.#isReleased) this.#adjustHeaders();
    this.#isReleased = true;
    Object.assign(this.#response, this.#head);
    const results = this.#buffer.splice(0).map(([name, args]) => this.#next[name](...args));
    if (this.#hasEnded) return;
    this.#phase = "streaming";
    if (owesDrain && !results.includes(false)) this.#response.emit("drain");
  }

  #adjustHeaders(): void {
    for (const [name, value] of Object.entries(this.#request.headers)) {
      if (!this.#response.headersSent) this.#response.setHeader(name, value);
    }
    if (this.#isMarked) this.#response.setHeader(ROLLBACK_ONLY_HEADER, "1");
    // With a length, the caller would take the body for complete before its end has been checked.
    if (!this.#hasEnded && this.#response.hasHeader("content-length")) {
      this.#response.removeHeader("content-length");
    }
  }

  #refuse(objection: Objection): void {
    const response = this.#response;
    this.#phase = "passing";
    if (!this.#isReleased) this.#sendRefusal(objection);
    for (const [, args] of this.#buffer.splice(0)) drop(args);
    this.#phase = "refused";
    // The status has gone out, so all that is left is to keep the body from looking complete.
    if (this.#isReleased) this.#abort();
    if (this.#bytes > MAX_BUFFERED_BYTES) response.emit("drain");
  }

  #sendRefusal(objection: Objection): void {
    const response = this.#response;
    const text = this.#request.refusalOf(objection);
    let body = Buffer.from(text);
    let bodyHeaders: OutgoingHttpHeaders = { "content-type": "text/plain; charset=utf-8" };
    if (objection.keepsBody && this.#hasEnded && this.#bytes > 0) {
      warn(`${this.#request.name} responds with 424, because ${text}`);
      const data = this.#buffer.filter(([name, args]) => isData(name, args));
      body = Buffer.concat(data.map(([, args]) => bytesOf(args)));
      const own = Object.entries(response.getHeaders());
      bodyHeaders = Object.fromEntries(own.filter(([name]) => BODY_HEADERS.includes(name)));
    }
    for (const name of response.getHeaderNames()) response.removeHeader(name);
    response.statusMessage = "";
    this.#next.writeHead(FAILED_DEPENDENCY, {
      ...this.#earlierHeaders,
      ...this.#request.headers,
      [ROLLBACK_ONLY_HEADER]: "1",
      ...bodyHeaders,
      "content-length": body.length,
      // After an error, Express destroys the socket without waiting for a compressor.
      "cache-control": "no-store, no-transform",
      ...(response.req.httpVersionMajor === 1 && { connection: "close" }),
    });
    this.#next.end(body);
  }
}

function endingOf(status: number): Ending {
  if (status < 400) return "success";
  return status >= 500 || status === 408 || status === 429 ? "failure" : "error";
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

function isData(name: Output, [chunk]: unknown[]): boolean {
  return name === "write" || (name === "end" && Boolean(chunk) && typeof chunk !== "function");
}

function encodingOf(argument: unknown): BufferEncoding | undefined {
  return typeof argument === "string" ? (argument as BufferEncoding) : undefined;
}

function byteLength([chunk, encoding]: unknown[]): number {
  return Buffer.byteLength(chunk as string, encodingOf(encoding));
}

function bytesOf([chunk, encoding]: unknown[]): Uint8Array {
  return chunk instanceof Uint8Array ? chunk : Buffer.from(chunk as string, encodingOf(encoding));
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
