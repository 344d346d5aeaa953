import { finished } from "node:stream";

import { messageOf } from "./errors.js";
import type { Scope } from "./scope.js";

export interface ClientOptions {
  /** Roll the transaction back after a failed call, even if the application catches the error. */
  strict?: boolean;
  /** The error statuses that are not failures, such as 404. */
  allow?: readonly number[];
}

/** A call of a strict client. It is pending until it ends, and its failure forbids a commit. */
export class StrictCall {
  readonly #scope: Scope;
  readonly #allow: readonly number[];
  readonly #end: () => void;
  /** The method and the address, for messages. */
  name: string;

  constructor(scope: Scope, name: string, { allow = [] }: ClientOptions) {
    this.#scope = scope;
    this.#allow = allow;
    this.name = name;
    this.#end = scope.work.start(name);
  }

  respond(status: number, isError: boolean = status >= 400): void {
    if (isError && !this.#allow.includes(status)) {
      this.#scope.requestRollback(`${this.name} responded with status ${String(status)}`);
    }
    this.#end();
  }

  /** The callee may or may not have done its work. */
  fail(error: unknown): void {
    // Not the message, in which clients repeat the URL with its credentials.
    const { name, code, cause } = Object(error) as Partial<Record<string, unknown>>;
    const codes = [(Object(cause) as { code?: unknown }).code, code, name];
    const why = codes.find((text) => typeof text === "string") ?? messageOf(error);
    this.#scope.requestRollback(`${this.name} failed: ${why}`);
    this.#end();
  }

  /** A callee that fails in the middle of a stream can only break the connection. */
  watchBody(body: unknown, isRead: () => boolean): void {
    const isNodeStream = typeof (Object(body) as { pipe?: unknown }).pipe === "function";
    if (!isNodeStream && !(body instanceof ReadableStream)) return;
    finished(body as NodeJS.ReadableStream, (error) => {
      const isDiscarded = error?.code === "ERR_STREAM_PREMATURE_CLOSE";
      if (error && !isDiscarded && isRead()) this.fail(error);
    });
  }
}

/** Leaves out the credentials and the query. */
export function nameOfRequest(method: string | undefined, address: string): string {
  const url = address.replace(/[?#].*/s, "").replace(/\/\/[^/]*@/, "//");
  return `${(method ?? "GET").toUpperCase()} ${url}`;
}
