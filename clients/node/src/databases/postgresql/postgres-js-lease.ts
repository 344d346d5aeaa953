// Takes a connection out of a postgres.js pool, which would otherwise pipeline the queries of other
// tasks between a SET and its statement.

import { runIn } from "../../context/current.js";
import { type Gate, throughGate } from "../pools/acquire.js";
import { type Handler, type Query, type Sql, undiverted } from "./postgres-js-query.js";

export interface Lease {
  readonly send: Handler;
  readonly release: () => void;
}

export interface Reserved extends Sql {
  release(): void;
}

export interface Pool extends Sql {
  readonly options?: {
    readonly max?: number;
    /** The parameters of the login. */
    readonly connection?: Partial<Record<string, unknown>>;
  };
  readonly parameters: Record<string, string>;
  reserve(): Promise<Reserved>;
}

/** A connection of version 3. */
interface Connection {
  /** Called instead of a return to the pool, whenever the connection becomes idle. */
  reserved: (() => void) | null;
  execute(query: Query): unknown;
}

/** Resolves once the connection has run `first`. */
export type Leaser = (first: string) => Promise<Lease>;

/** Runs that first statement, and may refuse the connection. */
type Check = (run: () => Query) => Promise<unknown>;

export function leaserOf(pool: Pool, gate: Gate, check: Check): Leaser {
  const reserve = pool.reserve.bind(pool);
  const lease: Leaser = (first) =>
    "stats" in pool ? byReserving(reserve, first, check) : byHolding(pool, first, check);
  return (first) =>
    throughGate(gate, async (permit) => {
      // A socket's events keep the context in which it was opened, for as long as it lives.
      const leased = await runIn(undefined, () => lease(first));
      const release = (): void => {
        permit();
        leased.release();
      };
      return { ...leased, release };
    });
}

/** Runs a statement of this package on a leased connection. */
export function runOn({ send }: Lease, pool: Sql, text: string): Query {
  const query = pool.unsafe(text);
  query.handler = Object.assign(send.bind(undefined), query.handler);
  return query;
}

async function byReserving(reserve: Pool["reserve"], first: string, check: Check): Promise<Lease> {
  const reserved = await reserve();
  const release = reserved.release.bind(reserved);
  try {
    await check(() => reserved.unsafe(first));
  } catch (error) {
    release();
    throw error;
  }
  return { send: reserved.unsafe("").handler, release };
}

/**
 * The `reserve` of version 3 forgets a waiter when a connection closes, and leaks a connection
 * after a failure to connect. So this holds a connection in the way that its `begin` does.
 */
async function byHolding(pool: Pool, first: string, check: Check): Promise<Lease> {
  let connection: Connection | undefined;
  let isIdle = false;
  const hold = Object.assign(() => void (isIdle = true), { release: true });
  const onexecute = (given: Connection): void => {
    connection = given;
    given.reserved = hold;
  };
  const lease: Lease = {
    send: (query) => {
      isIdle = false;
      connection?.execute(query);
    },
    release: () => {
      // A connection that has closed is back in the pool already.
      if (connection?.reserved !== hold) return;
      connection.reserved = null;
      // It returns to the pool only at the end of a query.
      if (isIdle) runOn(lease, pool, "").then(undefined, () => undefined);
    },
  };
  try {
    // The library skips `onexecute` on a connection whose pipeline is full.
    while (!connection) await check(() => undiverted(pool.unsafe(first, [], { onexecute })));
  } catch (error) {
    lease.release();
    throw error;
  }
  return lease;
}
