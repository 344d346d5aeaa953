// Hooks the queue of a mysql2 connection, which every query, execution and stream passes.

import { bound, boundToCaller, currentContext } from "../../context/current.js";
import { once, wrap } from "../../context/hook.js";
import { noteBeginning } from "../local-transaction.js";
import { addressOf } from "../outages.js";
import { noteReturn } from "../pools/acquire.js";
import type { Check } from "./bypass.js";
import { type Answer, type Command, MysqlSession, PLAIN_ROWS } from "./session.js";

type Callback = (error: unknown, ...result: unknown[]) => void;

// The parts of mysql2 that are used here, so that neither mysql2 nor its types are a dependency.
export interface Connection {
  readonly config: { readonly user?: string };
  readonly _closing?: boolean;
  readonly _fatalError: Error | null;
  readonly _protocolError: Error | null;
  /** The command that the server is answering. */
  _command: Queued | null | undefined;
  query: unknown;
  addCommand(command: Queued): unknown;
  /** Replaces `addCommand` once the connection is closed. */
  _addCommandClosedState: unknown;
  connect: unknown;
  close: unknown;
  destroy: unknown;
  /** Of a pool's connection. */
  release?: unknown;
}

interface Queued {
  /** Of a query, or an execution through the connection. */
  readonly sql?: string;
  /** Of an execution. */
  readonly statement?: { readonly query: string };
  /** Of a preparation. */
  readonly query?: string;
  /** The result sets so far, if it has a callback. */
  readonly _rows?: unknown[];
  onResult?: Callback | undefined;
  emit(event: string, ...args: unknown[]): boolean;
  once(event: string, listener: () => unknown): unknown;
  listenerCount(event: string): number;
  /** Receives each packet of the answer. */
  execute: unknown;
}

interface Packet {
  isEOF(): boolean;
  eofStatusFlags(): number;
}

interface Class {
  createQuery(query: object, values: undefined, callback: unknown, config: object): Queued;
}

const CLOSED = "Can't add new command when connection is in closed state";

const sessions = new WeakMap<Connection, MysqlSession>();

export function hookMysql2(connection: Connection): void {
  if (typeof connection._addCommandClosedState !== "function") {
    throw new TypeError("this connection is not one of mysql2 3; install that driver");
  }
  once(connection, () => {
    const line = new Line(connection);
    const session = new MysqlSession((sql) => line.run(sql), addressOf(connection), connection.config.user);
    sessions.set(connection, session);
    noteBeginning(connection, session);
    wrap(connection, "addCommand", (_, [queued]) => {
      session.submit(commandOf(queued as Queued, line, session));
      return queued;
    });
    showQueue(connection);
    wrap(connection, "_addCommandClosedState", (_, args, refuse) => {
      session.start(textOf(args[0] as Queued), false).end(line.closure() ?? new Error(CLOSED));
      return refuse(...args);
    });
    // The driver calls `close` itself after a fatal error.
    for (const name of ["close", "destroy"] as const) {
      wrap(connection, name, (_, args, close) => {
        close(...args);
        session.reportClose(name === "destroy");
        noteReturn(connection);
        line.abandon();
      });
    }
    wrap(connection, "connect", (_, args, connect) => connect(...boundToCaller(args)));
    // TypeORM's pool has no hook, and it sends no ROLLBACK once a savepoint is lost.
    if (connection.release) {
      wrap(connection, "release", (_, args, release) => {
        noteRelease(connection);
        return release(...args);
      });
    }
  });
}

/**
 * An earlier command may change `sql_mode`, and with it how values must be escaped. The driver
 * allows for that only if it is busy when it formats a query, and it cannot see the session's queue.
 */
function showQueue(connection: Connection): void {
  const unfinished = new Set<Queued>();
  let isPretending = false;
  const stopPretending = (): void => {
    if (isPretending) connection._command = undefined;
    isPretending = false;
  };
  wrap(connection, "addCommand", (_, args, add) => {
    // The session may send this one at once, past late work. A busy driver would only queue it.
    stopPretending();
    const queued = args[0] as Queued;
    unfinished.add(queued);
    queued.once("end", () => unfinished.delete(queued));
    return add(...args);
  });
  wrap(connection, "query", (_, args, query) => {
    if (connection._command || unfinished.size === 0) return query(...args);
    [connection._command] = unfinished;
    isPretending = true;
    try {
      return query(...args);
    } finally {
      stopPretending();
    }
  });
}

export function noteRelease(connection: Connection): void {
  noteReturn(connection);
  sessions.get(connection)?.forgetLostTransaction();
}

/** The driver's own queue, which has one command of the application at a time. */
class Line {
  readonly #connection: Connection;
  readonly #add: Connection["addCommand"];
  /** Fails each command that has not ended. */
  readonly #failures = new Set<(error: Error) => void>();

  constructor(connection: Connection) {
    this.#connection = connection;
    this.#add = connection.addCommand.bind(connection);
  }

  /** Why the connection takes no more commands, if it does not. */
  closure(): Error | undefined {
    const { _fatalError, _protocolError, _closing } = this.#connection;
    const error = _fatalError ?? _protocolError;
    return error ?? (_closing ? Object.assign(new Error(CLOSED), { fatal: true }) : undefined);
  }

  add(queued: Queued, onClose: (error: Error) => void): void {
    const closure = this.closure();
    this.#failures.add(onClose);
    queued.once("end", () => this.#failures.delete(onClose));
    if (closure) onClose(closure);
    else this.#add(queued);
  }

  /** The driver tells only commands with a callback of a lost connection, and none of `destroy`. */
  abandon(): void {
    const closure = this.closure();
    if (closure) for (const fail of this.#failures) process.nextTick(fail, closure);
  }

  /** Not through `query`, which would apply the application's `queryFormat`. */
  run(sql: string): Promise<unknown> {
    const { config, constructor } = this.#connection;
    return new Promise((resolve, reject) => {
      const settle = (error: Error | null, rows: unknown): void => {
        if (error) reject(error);
        else resolve(rows);
      };
      const query = { ...PLAIN_ROWS, sql };
      this.add(
        (constructor as unknown as Class).createQuery(query, undefined, settle, config),
        reject,
      );
    });
  }
}

function textOf(queued: Queued): string | undefined {
  return queued.sql ?? queued.statement?.query ?? queued.query;
}

/** Also makes the command's callback and events run in the context of its caller. */
function commandOf(queued: Queued, line: Line, session: MysqlSession): Command {
  const context = currentContext();
  const text = textOf(queued);
  const isPrepare = queued.query !== undefined;
  let report: ((answer: Answer) => void) | undefined;
  let check: Check | undefined;
  let status: number | undefined;
  let hasAffectedRows = false;
  let hasReturnedRows: boolean | undefined;
  /** An execution whose preparation has failed ends before its turn. */
  let hasEnded = false;
  const end = (error?: unknown): void => {
    hasEnded = true;
    hasReturnedRows ??= queued._rows?.some((rows) => Array.isArray(rows) && rows.length > 0);
    report?.({ error, status, hasAffectedRows, hasReturnedRows });
  };
  const fail = (error: unknown): void => {
    if (hasEnded) return;
    if (queued.onResult) queued.onResult(error);
    // The connection itself emits a fatal error.
    else if (!line.closure() || queued.listenerCount("error") > 0) queued.emit("error", error);
    else end(error);
    queued.emit("end");
  };

  const { onResult } = queued;
  const respond: Callback = bound(context, (error, ...result) => {
    if (error || check) end(error ?? undefined);
    onResult?.call(queued, error, ...result);
  });
  queued.onResult &&= (error, ...result) => {
    // Outside the promise, which would swallow an error of the application's callback.
    const later = process.nextTick.bind(process, respond);
    if (check) check(error).then(later.bind(undefined, error, ...result), later);
    else respond(error, ...result);
  };
  const emit = bound(context, queued.emit.bind(queued));
  let isRowSet = false;
  queued.emit = (event, ...args) => {
    if (event === "fields") isRowSet = args[0] !== undefined;
    else if (event === "error") end(args[0]);
    else if (event === "end") {
      // That was the command that quits.
      if (text === undefined && !hasEnded && line.closure()) session.reportClose(true);
      if (!check) end();
    } else if (event === "result" && !isRowSet) {
      const header = args[0] as { serverStatus?: number; affectedRows?: number } | null;
      status = header?.serverStatus;
      hasAffectedRows ||= Boolean(header?.affectedRows);
    } else if (event === "result") hasReturnedRows = true;
    return emit(event, ...args);
  };
  if (text !== undefined && !isPrepare) {
    wrap(queued, "execute", (_, args, execute) => {
      const packet = args[0] as Packet | undefined;
      if (packet?.isEOF()) status = packet.eofStatusFlags();
      return execute(...args);
    });
  }
  return {
    text,
    isPrepare,
    isReset: "resetConnectionResponse" in queued || "currentConfig" in queued,
    isCursor: !onResult,
    fail,
    send: (givenReport, givenCheck) => {
      [report, check] = [givenReport, givenCheck];
      if (hasEnded) end();
      else line.add(queued, fail);
    },
  };
}
