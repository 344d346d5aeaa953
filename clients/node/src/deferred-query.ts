import { wrap } from "./hook.js";

type Callback = (error: unknown) => void;

/** The first argument of pg's `query`. Cursors and streams submit themselves. */
interface Query {
  callback?: Callback;
  submit?: unknown;
  handleError?(error: unknown, connection: unknown): void;
  close?: unknown;
  /** Of a stream. */
  cursor?: Query;
}

interface DeferredQuery {
  /** What `query` returns to its caller. */
  result: unknown;
  send: () => void;
  fail: Callback;
}

/** Represents a call of pg's `query` that is made later, in each of its three forms. */
export function deferQuery(
  client: object,
  args: unknown[],
  run: (...args: unknown[]) => unknown,
): DeferredQuery {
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
  const fail = callback ?? query.callback;
  return fail ? { result: undefined, send, fail } : promised(send);
}

function promised(send: () => unknown): DeferredQuery & { result: Promise<unknown> } {
  let resolve!: (value: unknown) => void;
  let fail!: Callback;
  const result = new Promise((...settle) => {
    [resolve, fail] = settle;
  });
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
