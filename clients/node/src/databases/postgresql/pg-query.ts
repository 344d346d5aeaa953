// The three forms of pg's `query`: with a promise, with a callback, and with an object that submits
// itself.

import { bound, boundToCaller, currentContext } from "../../context/current.js";
import { wrap } from "../../context/hook.js";
import type { Delivery, Statement } from "../session.js";

type Callback = (error: unknown, result?: unknown) => void;
export type Run = (...args: unknown[]) => unknown;

/** The first argument of pg's `query`. Cursors and streams submit themselves. */
export interface Query {
  text?: unknown;
  callback?: Callback;
  submit?: unknown;
  handleError?(error: unknown, connection: unknown): void;
  handleReadyForQuery?: unknown;
  close?: unknown;
  /** Of a stream. */
  cursor?: Query;
}

interface DeferredQuery extends Delivery {
  /** What `query` returns to its caller. */
  result: unknown;
}

/** Makes a call of `query`, and calls `end` just before its caller gets the result. */
export function observeQuery(args: unknown[], run: Run, end: Statement["end"]): unknown {
  const query = args[0] as Query;
  const report: Callback = (error, result) => {
    const results = [result].flat() as ({ command?: string } | undefined)[];
    end(error, results.at(-1)?.command);
  };
  const observed = (callback: Callback): Callback =>
    bound(currentContext(), (...result) => {
      report(...result);
      callback(...result);
    });
  if (typeof query.submit === "function") {
    observeSubmittable(query, end);
    return run(...boundToCaller(args));
  }
  const index = args.findLastIndex((arg) => typeof arg === "function");
  if (index >= 0) return run(...args.with(index, observed(args[index] as Callback)));
  if (typeof query.callback === "function") return run(query, args[1], observed(query.callback));
  return (run(...args) as Promise<unknown>).then(
    (result) => {
      report(undefined, result);
      return result;
    },
    (error: unknown) => {
      report(error);
      throw error;
    },
  );
}

function observeSubmittable(query: Query, end: Statement["end"]): void {
  wrap(query, "handleError", (_, args, handle) => {
    end(args[0]);
    return handle(...args);
  });
  wrap(query, "handleReadyForQuery", (_, args, handle) => {
    end(undefined);
    return handle(...args);
  });
}

/** Represents a call of `query` that is made later. */
export function deferQuery(client: object, args: unknown[], run: Run): DeferredQuery {
  const query = args[0] as Query;
  const callback = args.findLast((arg) => typeof arg === "function") as Callback | undefined;
  const send = (): unknown => run(...args);
  if (typeof query.submit === "function") {
    query.callback ??= callback;
    const sent = promised(send);
    closeAfter(sent.result, query.cursor ?? query);
    sent.result.catch((error: unknown) => {
      query.handleError?.(error, (client as { connection?: unknown }).connection);
    });
    return { ...sent, result: query };
  }
  return callback ? { result: undefined, send: () => void send(), fail: callback } : promised(send);
}

function promised(send: () => unknown): DeferredQuery & { result: Promise<unknown> } {
  const { promise: result, resolve, reject: fail } = Promise.withResolvers();
  return {
    result,
    fail,
    send: () => {
      resolve(send());
    },
  };
}

/** A cursor ignores `close` before it is sent, and would then occupy the connection permanently. */
function closeAfter(sent: Promise<unknown>, cursor: Query): void {
  if (typeof cursor.close !== "function") return;
  wrap(cursor, "close", (_, args, close) => {
    const proceed = (): unknown => close(...args);
    return sent.then(proceed, proceed);
  });
}
