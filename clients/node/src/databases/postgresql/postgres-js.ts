import { readFile } from "node:fs/promises";

import { currentScope, currentWork, runIn, tracked } from "../../context/current.js";
import { outcomeCheck } from "../../context/decision-wait.js";
import { messageOf } from "../../context/errors.js";
import { once, wrap } from "../../context/hook.js";
import { CONNECTION_WAIT } from "../../context/pending-work.js";
import { isBroken, noteBrokenStatement } from "../broken-connection.js";
import { notePool } from "../key-database.js";
import { noteBeginning } from "../local-transaction.js";
import { markBlocks } from "../open-work.js";
import { noteOutage } from "../outages.js";
import { type Gate, gateOf, throughGate } from "../pools/acquire.js";
import type { Permit } from "../pools/gate.js";
import { currentSetting, type Session, settingStatement } from "../session.js";
import {
  type Lease,
  type Leaser,
  leaserOf,
  type Pool,
  type Reserved,
  runOn,
} from "./postgres-js-lease.js";
import {
  divert,
  type Handler,
  onEnd,
  type Query,
  type Sql,
  textOf,
  undiverted,
} from "./postgres-js-query.js";
import { PoolRoute } from "./postgres-js-route.js";
import { PostgresSession, settingOn } from "./session.js";

type Callback = (sql: Sql) => unknown;
type Coded = { code?: unknown } | undefined;
type Cancelable = Promise<unknown> & { signal?: (signal?: AbortSignal) => unknown };

const BEGIN = /^\s*(begin|start\s+transaction)\b[\w\s,]*;?\s*$/i;
const RELEASED =
  "the transaction or reservation of this connection has ended; await the query inside it";

/**
 * Makes every query of a postgres.js instance run under the XID of the task that awaits it, and
 * returns the instance.
 */
export function instrumentPostgres<T extends { reserve(): unknown; unsafe: unknown }>(sql: T): T {
  if (typeof sql.reserve !== "function" || typeof sql.unsafe !== "function") {
    throw new TypeError("instrumentPostgres takes the result of postgres(…), version 3.4 or later");
  }
  const pool = sql as unknown as Pool;
  once(pool, () => {
    const gate = gateOf(pool, "postgres.js's pool", pool.options?.max);
    const route = new PoolRoute(pool);
    const leaser = leaserOf(pool, gate, route.checked.bind(route));
    divertAll(pool, poolHandler(pool, leaser, route));
    wrap(pool, "reserve", (_, __, reserve) =>
      tracked(CONNECTION_WAIT, () =>
        throughGate(gate, async (permit) =>
          hookReserved(await runIn(undefined, reserve as Pool["reserve"]), route, permit),
        ).catch((error: unknown) => {
          noteOutage(route, error);
          throw error;
        }),
      ),
    );
    wrap(pool, "begin", (_, args, begin) => {
      const canceler = "stats" in pool ? new AbortController() : undefined;
      const ended = runTransaction(args, begin, route, gate, canceler?.signal);
      return canceler ? cancelable(ended, canceler) : ended;
    });
    markBlocks(pool, "begin");
  });
  notePool(pool);
  return sql;
}

function divertAll(sql: Sql, route: Handler): void {
  divert(sql.unsafe(""), route);
  // The handler of such a query would read the file and go straight to the connection.
  wrap(sql, "file", (_, args, file) => {
    const query = file(...args) as Query;
    const load = async (): Promise<void> => {
      query.strings = [(await readFile(args[0] as string, "utf8")).replace(/^\uFEFF/, "")];
      route(query);
    };
    divert(
      query,
      () => void tracked("the loading of an SQL file", load).catch(query.reject.bind(query)),
    );
    return query;
  });
}

/** The pool does not say which connection it hands out, so each use of one starts with a SET. */
function sessionOn(sql: Sql, route: PoolRoute): PostgresSession {
  const session = new PostgresSession((text) => route.checked(() => undiverted(sql.unsafe(text))), route);
  route.sessions.add(session);
  return session;
}

function endSession(session: PostgresSession, route: PoolRoute): void {
  route.sessions.delete(session);
  session.openWork?.end(false);
  session.setStatus(false);
}

function send(session: PostgresSession, route: PoolRoute, query: Query, handler: Handler): void {
  const turn = session.turn();
  if (!turn) {
    sendNow(session, route, query, handler);
    return;
  }
  const isCanceled = onEnd(query, () => undefined);
  void turn.then(() => {
    if (!isCanceled()) sendNow(session, route, query, handler);
  });
}

function sendNow(session: PostgresSession, route: PoolRoute, query: Query, handler: Handler): void {
  const statement = session.start(textOf(query), Boolean(query.cursorFn ?? query.streaming));
  const isSettled = onEnd(query, (error, command) => {
    route.claimWrites([session]);
    statement.end(error, command);
  });
  // Version 3 would still send the query, under the XID of the connection's next user.
  const isReleased = (): boolean => !route.sessions.has(session);
  const deliver = (): void => {
    if (isSettled()) return;
    if (isReleased()) query.reject(new Error(RELEASED));
    else handler(query);
  };
  if (isReleased() || session.isReadyFor(statement)) deliver();
  else session.enqueue(statement, { send: deliver, fail: query.reject });
}

/**
 * Migration tools and test fixtures send BEGIN to a pool of one connection. Outside a global
 * transaction, that reserves the connection for the pool's queries until the local transaction ends.
 */
function poolHandler(pool: Pool, leaser: Leaser, route: PoolRoute): Handler {
  let reserving: Promise<[PostgresSession, Lease]> | undefined;
  let reserved: [PostgresSession, Lease] | undefined;
  let running = 0;
  const reserve = (lease: Lease): [PostgresSession, Lease] => {
    const session = new PostgresSession((text) => runOn(lease, pool, text), route);
    route.sessions.add(session);
    session.setStatusUnknown();
    return (reserved = [session, lease]);
  };
  const end = (error: unknown): void => {
    const isLost = /^(CONNECTION_|ECONN|EPIPE|57P)/.test(String((error as Coded)?.code));
    if (--running > 0 || (reserved?.[0].hasBegun && !isLost)) return;
    if (reserved) endSession(reserved[0], route);
    void reserved?.[0].whenIdle(reserved[1].release);
    reserving = reserved = undefined;
  };
  return (query) => {
    if (pool.options?.max === 1 && !currentScope() && BEGIN.test(textOf(query)))
      reserving ??= leaser("").then(reserve);
    if (!reserving) {
      runAlone(pool, leaser, route, query);
      return;
    }
    running++;
    onEnd(query, end);
    reserving.then(([session, lease]) => {
      send(session, route, query, lease.send);
    }, query.reject);
  };
}

/** Runs a query of the pool on a connection of its own. */
function runAlone(pool: Pool, leaser: Leaser, route: PoolRoute, query: Query): void {
  const endWait = currentWork()?.start(CONNECTION_WAIT);
  const isSettled = onEnd(query, (error) => endWait?.(error));
  const setting = settingOn(route, currentSetting(route.hasOwnDefault));
  const run = (lease: Lease): void => {
    if (isSettled()) {
      lease.release();
      return;
    }
    const session = new PostgresSession((text) => runOn(lease, pool, text), route, setting);
    route.sessions.add(session);
    onEnd(query, (_, command) => {
      endSession(session, route);
      if (!/^(BEGIN|START)/.test(command ?? "")) {
        void session.whenIdle(lease.release);
        return;
      }
      runOn(lease, pool, "ROLLBACK").then(lease.release, lease.release);
      query.reject(
        new Error("an instrumented pool cannot run BEGIN; use sql.begin or sql.reserve"),
      );
    });
    send(session, route, query, lease.send);
    endWait?.();
  };
  const fail = (error: unknown): void => {
    const scope = currentScope();
    if (scope && isBroken(error)) noteBrokenStatement(scope, textOf(query), false, messageOf(error));
    noteOutage(route, error);
    query.reject(error);
  };
  leaser(settingStatement(setting)).then(run).catch(fail);
}

function hookReserved(reserved: Reserved, route: PoolRoute, permit: Permit): Reserved {
  const session = sessionOn(reserved, route);
  session.setStatusUnknown();
  hookConnection(reserved, session, route);
  wrap(reserved, "release", (_, args, release) => {
    endSession(session, route);
    permit();
    return session.whenIdle(() => release(...args));
  });
  // Version 4 has captured the original `release` for `using`.
  const { dispose } = Symbol as { dispose?: symbol };
  if (dispose && dispose in reserved) {
    Object.assign(reserved, { [dispose]: reserved.release.bind(reserved) });
  }
  return reserved;
}

/** `sql` belongs to a reserved connection, a transaction or a savepoint. */
function hookConnection(sql: Sql, session: PostgresSession, route: PoolRoute): void {
  once(sql, () => {
    const { handler } = sql.unsafe("");
    // The library sends its own savepoint commands past the session.
    const start = session.openWork?.savepoint;
    noteBeginning(sql, session);
    divertAll(sql, (query) => {
      send(session, route, query, handler);
    });
    for (const name of ["savepoint", "begin"] as const) {
      if (!sql[name]) continue;
      wrap(sql, name, (_, args, nest) => {
        const hooked = (callback: Callback) => (inner: Sql) => {
          hookConnection(inner, session, route);
          return runCallback(callback, inner, session);
        };
        const isTemplate = Array.isArray(args[0]);
        const template: Callback = (inner) => Reflect.apply(inner as never, undefined, args);
        const given = isTemplate ? [template] : args;
        const savepoint = session.openWork?.savepoint;
        const nested = session.whenIdle(() =>
          nest(...given.with(-1, hooked(given.at(-1) as Callback))),
        );
        return (nested as Promise<unknown>).catch((error: unknown) => {
          session.openWork?.rollBack(savepoint);
          session.reportLoss(`a savepoint was rolled back: ${messageOf(error)}`);
          throw error;
        });
      });
    }
    if (!sql.rollback) return;
    wrap(sql, "rollback", (_, args, rollBack) => {
      session.openWork?.rollBack(start);
      session.reportLoss("a local transaction was rolled back");
      return rollBack(...args);
    });
  });
}

/** The COMMIT or ROLLBACK of version 4 would overtake an unawaited statement that is delayed. */
async function runCallback(callback: Callback, sql: Sql, session: Session): Promise<unknown> {
  try {
    const result = callback(sql);
    return await (Array.isArray(result) ? Promise.all(result) : result);
  } finally {
    await session.drained();
  }
}

function runTransaction(
  args: unknown[],
  begin: (...args: unknown[]) => unknown,
  route: PoolRoute,
  gate: Gate,
  signal: AbortSignal | undefined,
): Promise<unknown> {
  const endWait = currentWork()?.start(CONNECTION_WAIT);
  let session: PostgresSession | undefined;
  let hasBegun = false;
  let committing: PostgresSession | undefined;
  const callback = async (sql: Sql): Promise<unknown> => {
    session = sessionOn(sql, route);
    session.setStatus(true);
    route.midway.add(session);
    hookConnection(sql, session, route);
    // At once, or the COMMIT could overtake a statement that waits for the SET.
    await session.prepare();
    hasBegun = true;
    endWait?.();
    const result = await runCallback(args.at(-1) as Callback, sql, session);
    route.midway.delete(session);
    committing = session;
    return result;
  };
  const checkOut = async (permit: Permit): Promise<unknown> => {
    // The library sends its BEGIN past the session.
    const check = outcomeCheck(signal);
    if (check) await check;
    const begun = begin(...args.with(-1, callback)) as Cancelable;
    begun.signal?.(signal);
    return begun.finally(permit);
  };
  return throughGate(gate, checkOut, signal)
    .then((result) => {
      committing?.reportCommit();
      return result;
    })
    .catch((error: unknown) => {
      if (!hasBegun) noteOutage(route, error);
      if (committing) committing.reportCommit(error);
      else session?.reportRollback(error);
      endWait?.(error);
      session?.reportLoss(`a local transaction failed: ${messageOf(error)}`);
      throw error;
    })
    .finally(() => {
      if (!session) return;
      route.claimWrites([session]);
      endSession(session, route);
    });
}

/** Adds the `cancel` and `signal` of version 4, which must also end a wait at the gate. */
function cancelable(ended: Promise<unknown>, canceler: AbortController): Cancelable {
  const abort = canceler.abort.bind(canceler);
  const cancel = (): Promise<void> => {
    abort();
    return Promise.resolve();
  };
  const signal = (given?: AbortSignal): unknown => {
    if (given?.aborted) abort();
    given?.addEventListener("abort", abort);
    const forget = (): void => given?.removeEventListener("abort", abort);
    ended.then(forget, forget);
    return ended;
  };
  return Object.assign(ended, { cancel, signal });
}
