import { bound, currentScope, currentXid, runIn } from "./context.js";
import { deferQuery } from "./deferred-query.js";
import { once, wrap } from "./hook.js";
import { type Connection, Session } from "./session.js";

// The parts of pg that are used here, so that neither pg nor its types are a dependency.
interface Client {
  connect(): unknown;
  query(text: string): unknown;
}

/** A client of pg-native has no `connection`. */
type Wired = Client & { connection?: Connection };

interface Pool extends Client {
  readonly totalCount: number;
  on(event: "acquire", listener: (client: Client) => void): unknown;
}

interface Module {
  Client: abstract new () => Client;
  Pool: abstract new () => Pool;
}

/**
 * Makes every query run under the XID of the task that sends it, and returns its argument: a
 * `pg.Pool`, a `pg.Client`, or the `pg` module for all pools and clients of the process.
 */
export function instrumentPg<T extends Pool | Client | Module>(target: T): T {
  if ("Pool" in target) {
    hookPool(target.Pool.prototype as Pool);
    hookClient(target.Client.prototype as Client);
  } else if ("totalCount" in target) {
    hookPool(target, () => target.on("acquire", hookClient));
  } else if ("escapeLiteral" in target) {
    // Not by `query`: an ORM's own object has that too, and sends each call to any connection.
    hookClient(target);
  } else {
    throw new TypeError("instrumentPg takes a pg.Pool, a pg.Client or the pg module");
  }
  return target;
}

function hookPool(pool: Pool, hookItsClients?: () => void): void {
  once(pool, () => {
    hookItsClients?.();
    // Whoever waits for a connection is called back in the context of the task that frees one.
    // `pool.query` waits in this way.
    wrap(pool, "connect", (_, args, connect) => connect(...boundToCaller(args)));
    // A socket's events keep the context in which it was opened, for as long as it lives.
    wrap(pool as Pool & { newClient: unknown }, "newClient", (_, args, newClient) =>
      runIn(undefined, () => newClient(...args)),
    );
  });
}

const sessions = new WeakMap<Client, Session>();

function hookClient(target: Client): void {
  once(target, () => {
    wrap(target, "connect", (_, given, connect) => {
      const args = boundToCaller(given);
      return runIn(undefined, () => connect(...args));
    });
    wrap(target, "query", (client, given, query) => {
      const session = sessions.get(client) ?? new Session(query, (client as Wired).connection);
      sessions.set(client, session);
      currentScope()?.sessions?.add(session);
      const xid = currentXid() ?? "";
      const args = boundToCaller(given);
      if (session.isReadyFor(xid) || given[0] == null) return query(...args);
      const { result, ...statement } = deferQuery(client, args, bound(currentScope(), query));
      session.enqueue({ xid, ...statement });
      return result;
    });
  });
}

function boundToCaller(args: unknown[]): unknown[] {
  const scope = currentScope();
  return args.map((arg) => (typeof arg === "function" ? bound(scope, arg as () => void) : arg));
}
