// The queries of postgres.js 3 and 4. Each passes itself to its `handler` when it is awaited.

import { finished, type Readable } from "node:stream";

import { bound, currentContext } from "../../context/current.js";
import { once, wrap } from "../../context/hook.js";

export type Handler = (query: Query) => void;

/** A pool, a reserved connection, a transaction or a savepoint. */
export interface Sql {
  unsafe(text: string, values?: unknown[], options?: object): Query;
  file: unknown;
  savepoint?: unknown;
  begin?: unknown;
  rollback?: unknown;
}

export interface Query extends PromiseLike<unknown[]> {
  handler: Handler & { [ROUTE]?: Handler };
  strings: readonly string[];
  readonly args?: readonly unknown[];
  readonly options: { onexecute?: unknown };
  readonly executed: boolean;
  readonly cancelled?: unknown;
  readonly streaming?: boolean;
  cursorFn?: () => unknown;
  forEachFn?: () => unknown;
  handle: unknown;
  resolve: (result: unknown) => void;
  reject: (error: unknown) => void;
}

const ROUTE: unique symbol = Symbol.for("accede.route");

/**
 * Sends all queries with the same handler as `sample` to `route`. A tagged template cannot be
 * replaced on its object, so this hooks the class of the queries.
 */
export function divert(sample: Query, route: Handler): void {
  Object.defineProperty(sample.handler, ROUTE, { value: route });
  const prototype = Object.getPrototypeOf(sample) as Query;
  once(prototype, () => {
    wrap(prototype, "handle", (query, _, handle) => {
      const diverted = query.handler[ROUTE];
      // `onexecute` marks the BEGIN with which version 3 takes a connection for `sql.begin`.
      if (diverted && !query.executed && !query.options.onexecute) {
        const handler = bound(currentContext(), () => {
          // Version 3 has rejected a query that was canceled so early, and would never answer it.
          if (query.cancelled && !("settled" in query)) return;
          bindCallbacks(query);
          diverted(query);
        });
        query.handler = Object.assign(handler, query.handler);
      }
      return handle();
    });
  });
}

/** Sends a query to its own handler, even if that is diverted. */
export function undiverted(query: Query): Query {
  query.handler = Object.assign(query.handler.bind(undefined), query.handler);
  return query;
}

/** The text of a query with its fragments, and a placeholder for each value. */
export function textOf(part: unknown): string {
  if (Array.isArray(part) && isQuery(part[0])) return part.map(textOf).join(" ");
  if (!isQuery(part)) return "?";
  return part.strings.reduce((text, next, index) => text + textOf(part.args?.[index - 1]) + next);
}

function isQuery(part: unknown): part is Query {
  const { strings, handler } = Object(part) as Partial<Query>;
  return typeof handler === "function" && Array.isArray(strings) && strings.length > 0;
}

/** The callbacks for rows are called from the socket, whose context is not the query's. */
function bindCallbacks(query: Query): void {
  query.cursorFn &&= bound(currentContext(), query.cursorFn);
  query.forEachFn &&= bound(currentContext(), query.forEachFn);
}

/**
 * Calls `end` once, just before the query's caller gets its result, or when its COPY has ended.
 * Returns a function that tells whether the query has settled, as a canceled one does at once.
 */
export function onEnd(
  query: Query,
  end: (error: unknown, command?: string) => void,
): () => boolean {
  let isSettled = false;
  const settle = (error: unknown, result?: unknown): void => {
    if (isSettled) return;
    isSettled = true;
    if (typeof (result as Partial<Readable> | undefined)?.pipe === "function") {
      finished(result as Readable, end);
    } else end(error, (result as { command?: string } | undefined)?.command);
  };
  before(query, "resolve", (result) => {
    settle(undefined, result);
  });
  before(query, "reject", settle);
  return () => isSettled;
}

/** An accessor, because a cursor of version 3 replaces these functions for each batch of rows. */
function before(query: Query, name: "resolve" | "reject", observe: (value: unknown) => void): void {
  const previous = Object.getOwnPropertyDescriptor(query, name);
  let original = query[name];
  Object.defineProperty(query, name, {
    configurable: true,
    get: () => (value: unknown) => {
      observe(value);
      original.call(query, value);
    },
    set: (replacement: Query["resolve"]) => {
      if (previous?.set) previous.set(replacement);
      else original = replacement;
    },
  });
}
