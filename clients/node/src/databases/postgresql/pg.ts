import {
  bound,
  boundToCaller,
  currentContext,
  currentScope,
  runIn,
} from "../../context/current.js";
import { once, wrap } from "../../context/hook.js";
import type { Scope } from "../../context/scope.js";
import { noteBareConnections, notePool } from "../key-database.js";
import { noteBeginning } from "../local-transaction.js";
import { addressOf, noteAddress, noteOutage } from "../outages.js";
import {
  acquireByCallback,
  acquireHooked,
  type Gate,
  gateOf,
  noteReturn,
} from "../pools/acquire.js";
import type { Statement } from "../session.js";
import type { Route } from "./bypass.js";
import { deferQuery, observeQuery, type Query, type Run } from "./pg-query.js";
import {
  noteParameter,
  PID_PARAMETER,
  PostgresSession,
  ROUTE_PARAMETERS,
  setsXid,
  WRITTEN_PARAMETER,
} from "./session.js";

// The parts of pg that are used here, so that neither pg nor its types are a dependency.
interface Client {
  connect(): unknown;
  query(text: string): unknown;
}

type Message = Record<"status" | "parameterName" | "parameterValue", string> & {
  readonly processID: number;
};

interface Wired extends Client {
  /** Emits the messages from the server. A client of pg-native has none. */
  connection?: {
    prependListener(event: string, listener: (message: Message) => void): unknown;
  };
  readonly connectionParameters?: { readonly options?: string };
  /** Whether `end` was called. */
  readonly _ending?: boolean;
  /** Older versions of pg lack this. */
  getTransactionStatus?: () => string | null;
}

export interface Pool extends Client {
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
    noteBareConnections();
    hookPool(target.Pool.prototype as Pool);
    hookClient(target.Client.prototype as Client);
  } else if ("totalCount" in target) {
    hookPoolAndClients(target);
    notePool(target);
  } else if ("escapeLiteral" in target) {
    // Not by `query`: an ORM's own object has that too, and sends each call to any connection.
    hookClient(target);
    noteBareConnections();
  } else {
    throw new TypeError("instrumentPg takes a pg.Pool, a pg.Client or the pg module");
  }
  return target;
}

/** For the pool inside an ORM, which the application does not see. */
export function hookPoolAndClients(pool: Pool): Gate {
  hookPool(pool, () => pool.on("acquire", hookClient));
  return gateOfPg(pool);
}

export function gateOfPg(pool: object): Gate {
  return gateOf(pool, "pg.Pool", (pool as { options?: { max?: unknown } }).options?.max);
}

function hookPool(pool: Pool, hookItsClients?: () => void): void {
  once(pool, () => {
    hookItsClients?.();
    // `pool.query` passes a callback.
    wrap(pool, "connect", (self, [callback], connect) => {
      if (!callback) return acquireHooked(self, gateOfPg(self), connect);
      acquireByCallback(self, gateOfPg(self), connect, callback);
      return undefined;
    });
    wrap(pool as Pool & { _release: unknown }, "_release", (_, args, release) => {
      noteReturn(args[0]);
      return release(...args);
    });
    // A socket's events keep the context in which it was opened, for as long as it lives.
    wrap(pool as Pool & { newClient: unknown }, "newClient", (self, args, newClient) => {
      runIn(undefined, () => newClient(...args));
      const client = (self as { _clients?: Client[] })._clients?.at(-1);
      if (client) noteAddress(self, routeOf(client).address);
    });
  });
}

const sessions = new WeakMap<Client, PostgresSession>();
const openers = new WeakMap<Client, WeakRef<Scope>>();
const routes = new WeakMap<Client, Route>();
const watchedClasses = new WeakSet<Client>();

/** Follows the proxy's announcements. A client that has already logged in must ask for its peer. */
function routeOf(client: Wired): Route {
  const known = routes.get(client);
  if (known) return known;
  const hasOwnDefault = setsXid(client.connectionParameters?.options);
  const route: Route = { address: addressOf(client), hasOwnDefault };
  routes.set(client, route);
  let announcedPid: number | undefined;
  let ownPid: number | undefined;
  const comparePids = (): void => {
    route.isPooled = announcedPid !== undefined && ownPid !== undefined && announcedPid !== ownPid;
  };
  client.connection?.prependListener("backendKeyData", ({ processID }) => {
    ownPid = processID >>> 0;
    comparePids();
  });
  client.connection?.prependListener("parameterStatus", ({ parameterName, parameterValue }) => {
    if (ROUTE_PARAMETERS.includes(parameterName))
      noteParameter(route, parameterName, parameterValue);
    if (parameterName === WRITTEN_PARAMETER) sessions.get(client)?.noteWritten(parameterValue);
    if (parameterName !== PID_PARAMETER) return;
    announcedPid = Number(parameterValue);
    comparePids();
  });
  return route;
}

/** Takes the pg module of a library whose connections are hooked only after their login. */
export function watchLogins(driver: unknown): void {
  const prototype = (driver as Partial<Module> | undefined)?.Client?.prototype as Client | undefined;
  // Not with `once`, which would make each client of the process look hooked.
  if (!prototype || watchedClasses.has(prototype)) return;
  watchedClasses.add(prototype);
  wrap(prototype, "connect", (client, args, connect) => {
    routeOf(client);
    return connect(...args);
  });
}

export function hookClient(target: Client): void {
  once(target, () => {
    wrap(target, "connect", (client, given, connect) => {
      const scope = currentScope();
      if (scope) openers.set(client, new WeakRef(scope));
      noteAddress(client, routeOf(client).address);
      const [callback] = boundToCaller(given) as [Run?];
      const noteError = (error: unknown): void => {
        noteOutage(client, error, scope);
      };
      if (callback) {
        const respond: Run = (...result) => (noteError(result[0]), callback(...result));
        return runIn(undefined, () => connect(respond));
      }
      return (runIn(undefined, connect) as Promise<unknown>).catch((error: unknown) => {
        noteError(error);
        throw error;
      });
    });
    wrap(target, "query", (client, args, query) => {
      if (args[0] == null) return query(...args);
      const session = sessions.get(client) ?? newSession(client, query);
      const turn = session.turn();
      if (!turn) return submit(client, session, args, query);
      const deferred = deferQuery(client, args, () => submit(client, session, args, query));
      turn.then(deferred.send.bind(deferred)).catch(deferred.fail.bind(deferred));
      return deferred.result;
    });
  });
}

function submit(client: Wired, session: PostgresSession, given: unknown[], query: Run): unknown {
  const config = given[0] as Query;
  const statement = session.start(config.text ?? config, typeof config.submit === "function");
  const end: Statement["end"] = (error, command = "") => {
    const { connection } = client;
    if (!connection) session.setStatus((client.getTransactionStatus?.() ?? "I") !== "I");
    statement.end(error, command);
    if (!connection) session.guessWritten(statement, command);
  };
  const send = (...args: unknown[]): unknown => {
    if (session.isReadyFor(statement)) return query(...args);
    const deferred = deferQuery(client, args, bound(currentContext(), query));
    session.enqueue(statement, deferred);
    return deferred.result;
  };
  try {
    return observeQuery(given, send, end);
  } catch (error) {
    end(error);
    throw error;
  }
}

function newSession(client: Wired, query: (sql: string) => unknown): PostgresSession {
  const rowsOf = async (sql: string): Promise<unknown[] | undefined> =>
    ((await query(sql)) as { rows?: unknown[] }).rows;
  const session = new PostgresSession(rowsOf, routeOf(client), "", openers.get(client));
  sessions.set(client, session);
  noteBeginning(client, session);
  session.setStatus((client.getTransactionStatus?.() ?? "I") !== "I");
  // Before the client's own listeners, which call the application.
  client.connection?.prependListener("readyForQuery", ({ status }) => {
    session.setStatus(status !== "I");
  });
  client.connection?.prependListener("errorMessage", () => {
    session.expectStatus();
  });
  client.connection?.prependListener("end", () => {
    session.reportClose(Boolean(client._ending));
  });
  return session;
}
