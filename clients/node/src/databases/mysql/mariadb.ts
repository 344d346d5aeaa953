// Hooks the promise API of the driver `mariadb`, which Prisma and Sequelize use.

import { EventEmitter } from "node:events";

import { once, wrap } from "../../context/hook.js";
import { noteBeginning } from "../local-transaction.js";
import { addressOf } from "../outages.js";
import { acquireHooked, type Gate, gateOf, noteReturn } from "../pools/acquire.js";
import type { Check } from "./bypass.js";
import { type Command, MysqlSession, PLAIN_ROWS } from "./session.js";

type Failure = Error & { readonly fatal?: boolean };
type Method = (...args: unknown[]) => Promise<unknown>;

// The parts of the driver that are used here, so that it is no dependency.
interface Connection extends Record<string, unknown> {
  /** Belongs to the physical connection. A pool wraps that in a new object for each loan. */
  readonly info: { readonly status: number };
  query: Method;
  release?: Method;
}

interface Pool extends Record<string, unknown> {
  getConnection(): Promise<Connection>;
}

const STATEMENTS = ["query", "execute", "batch"];
const CONTROLS = { beginTransaction: "BEGIN", commit: "COMMIT", rollback: "ROLLBACK" };
/** A pool rolls back at a release. */
const RESETS = ["release", "end", "reset", "changeUser"];
const RETURNS = ["release", "end", "close", "destroy"];
/** These would run under the XID of an earlier statement. */
const UNSUPPORTED = ["prepare", "queryStream", "importFile"];

const sessions = new WeakMap<object, MysqlSession>();

/**
 * Runs `create`, and also returns the size of the pool that it creates at once, if any. The driver
 * keeps that on a private emitter, which shows itself only when its listeners are added.
 */
export function withMariaDbPoolSize<T>(create: () => T): [T, unknown] {
  const { prototype } = EventEmitter;
  const original = Object.getOwnPropertyDescriptor(prototype, "on") ?? {};
  let size: unknown;
  wrap(prototype, "on", (emitter, args, on) => {
    size ??= (emitter as { opts?: { connectionLimit?: unknown } }).opts?.connectionLimit;
    return on(...args);
  });
  try {
    return [create(), size];
  } finally {
    Object.defineProperty(prototype, "on", original);
  }
}

export function hookMariaDbPool(pool: Pool, size: unknown): Gate {
  const gate = gateOf(pool, "mariadb's pool", size);
  once(pool, () => {
    wrap(pool, "getConnection", (_, __, get) => acquireHooked(pool, gate, get, hookLoan));
    // The pool's own methods do not show their connection.
    for (const name of [...STATEMENTS, "importFile"]) {
      wrap(pool, name, async (_, args) => {
        const connection = await pool.getConnection();
        try {
          return await (connection[name] as Method)(...args);
        } finally {
          void connection.release?.();
        }
      });
    }
  });
  return gate;
}

function hookLoan(connection: Connection): void {
  hookMariaDb(connection);
  for (const name of RETURNS) {
    wrap(connection, name, (_, args, giveBack) => {
      noteReturn(connection);
      return giveBack(...args);
    });
  }
}

export function hookMariaDb(connection: Connection): void {
  once(connection, () => {
    const query = connection.query.bind(connection);
    const session =
      sessions.get(connection.info) ??
      new MysqlSession((sql) => query({ ...PLAIN_ROWS, sql }), addressOf(connection));
    sessions.set(connection.info, session);
    noteBeginning(connection, session);
    const hook = (name: string, describe: (...args: unknown[]) => Partial<Command>): void => {
      if (!connection[name]) return;
      wrap(connection, name, (_, args, call) =>
        submit(session, connection, describe(...args), () => call(...args) as Promise<unknown>),
      );
    };
    for (const name of STATEMENTS) {
      hook(name, (query, values) => {
        const text = textOf(query);
        return { text, isBatch: name === "batch" && !isOneRow(text, values) };
      });
    }
    for (const [name, text] of Object.entries(CONTROLS)) hook(name, () => ({ text }));
    for (const name of RESETS) hook(name, () => ({ isReset: true }));
    for (const name of UNSUPPORTED) {
      wrap(connection, name, () => {
        throw new TypeError(
          `an instrumented connection of mariadb has no ${name}; use query or execute, or mysql2`,
        );
      });
    }
    wrap(connection, "destroy", (_, args, destroy) => {
      session.reportClose(true);
      return destroy(...args);
    });
  });
}

function submit(
  session: MysqlSession,
  { info }: Connection,
  description: Partial<Command>,
  call: () => Promise<unknown>,
): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const fail = (error: Failure): void => {
      if (error.fatal) session.reportClose(false);
      reject(error);
    };
    const send: Command["send"] = (report, check) => {
      (check ? checked(call(), check) : call()).then(
        (result) => {
          // The driver's flag may be left over from an error.
          const status = description.isReset ? undefined : info.status;
          const hasReturnedRows = Array.isArray(result) && result.length > 0;
          report({ status, hasAffectedRows: hasAffectedRows(result), hasReturnedRows });
          resolve(result);
        },
        (error: unknown) => {
          report({ error });
          fail(error as Failure);
        },
      );
    };
    session.submit({ ...description, send, fail });
  });
}

async function checked(result: Promise<unknown>, check: Check): Promise<unknown> {
  await result.then(() => check(), check);
  return result;
}

function textOf(query: unknown): string {
  return String(typeof query === "object" ? (query as { sql?: unknown } | null)?.sql : query);
}

/** A flat list is one row, unless the text has only one parameter. */
function isOneRow(text: string, values: unknown): boolean {
  if (!Array.isArray(values)) return values !== undefined;
  return values.length === 1 || (!Array.isArray(values[0]) && text.split("?").length > 2);
}

/** Several statements give an array of results. */
function hasAffectedRows(result: unknown): boolean {
  const results = (Array.isArray(result) ? result : [result]) as unknown[];
  return results.some((one) => {
    const { affectedRows, warningStatus } = Object(one) as Partial<Record<string, unknown>>;
    return warningStatus !== undefined && Boolean(affectedRows);
  });
}
