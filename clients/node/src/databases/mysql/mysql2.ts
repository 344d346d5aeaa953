import { runIn } from "../../context/current.js";
import { once, wrap } from "../../context/hook.js";
import { noteBareConnections, notePool } from "../key-database.js";
import { acquireByCallback, type Gate, gateOf } from "../pools/acquire.js";
import { type Connection, hookMysql2, noteRelease } from "./mysql2-connection.js";

// The parts of mysql2 that are used here, so that neither mysql2 nor its types are a dependency.
interface Pool {
  getConnection(...args: never[]): unknown;
}

interface CorePool extends Pool {
  releaseConnection: unknown;
}

interface Cluster {
  /** Takes the node that was selected. */
  _getConnection: unknown;
}

/** Each object of the promise API has one of these, from the callback API. */
interface Wrapper {
  readonly pool?: object;
  readonly poolCluster?: object;
  readonly connection?: object;
}

/**
 * Makes every query run under the XID of the task that sends it, and returns its argument: a pool,
 * pool cluster or connection of `mysql2` or `mysql2/promise`.
 */
export function instrumentMysql2<T extends Pool | { beginTransaction(...args: never[]): unknown }>(
  target: T,
): T {
  const { pool, poolCluster, connection } = Object(target) as Wrapper;
  const core = Object(pool ?? poolCluster ?? connection ?? target) as object;
  if ("_allConnections" in core) {
    hookPool(core as unknown as CorePool, gateOfMysql2(core));
    notePool(core);
  } else if ("_getConnection" in core) {
    hookCluster(core);
    noteBareConnections();
  } else if ("addCommand" in core) {
    hookMysql2(core as Connection);
    noteBareConnections();
  } else {
    throw new TypeError(
      "instrumentMysql2 takes a pool, a pool cluster or a connection of mysql2; await " +
        "createConnection of mysql2/promise first",
    );
  }
  return target;
}

export function gateOfMysql2(pool: object | undefined): Gate {
  const { config } = Object(pool) as { config?: { connectionLimit?: unknown } };
  return gateOf(pool, "mysql2's pool", config?.connectionLimit);
}

/** A cluster removes a node whose checkouts fail, so a wait that times out goes on to the pool. */
function gateOfNode(pool: CorePool): Gate {
  const gate = gateOfMysql2(pool);
  return gate && { enter: (scope) => Promise.resolve(gate.enter(scope)).catch(() => undefined) };
}

/** `pool.query` and `pool.execute` also get their connection in this way. */
function hookPool(pool: CorePool, gate: Gate, source: object = pool): void {
  once(pool, () => {
    wrap(pool, "getConnection", (_, [callback], getConnection) => {
      acquireByCallback(source, gate, getConnection, callback, hookMysql2);
    });
    wrap(pool, "releaseConnection", (_, args, release) => {
      noteRelease(args[0] as Connection);
      return runIn(undefined, () => release(...args));
    });
  });
}

/** At each use, because the promise API adds a pool without the cluster's own `add`. */
function hookCluster(cluster: Cluster): void {
  once(cluster, () => {
    wrap(cluster, "_getConnection", (_, args, getConnection) => {
      const { pool } = args[0] as { pool: CorePool };
      // The cluster may replace a node that has failed with another one.
      hookPool(pool, gateOfNode(pool), cluster);
      return getConnection(...args);
    });
  });
}
