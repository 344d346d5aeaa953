import { currentContext, currentScope, tracked } from "../../context/current.js";
import { decisionWait } from "../../context/decision-wait.js";
import { once, wrap } from "../../context/hook.js";
import { notePool } from "../key-database.js";
import { noteBeginning } from "../local-transaction.js";
import { hookMariaDbPool, withMariaDbPoolSize } from "../mysql/mariadb.js";
import { markBlocks } from "../open-work.js";
import { type Gate, passEarly } from "../pools/acquire.js";
import { hookPoolAndClients } from "../postgresql/pg.js";

const POOL_HOOKS: Partial<Record<string, (pool: never, size: unknown) => Gate>> = {
  "@prisma/adapter-pg": hookPoolAndClients,
  "@prisma/adapter-mariadb": hookMariaDbPool,
};

/** Prisma's batching of requests. */
interface Loader {
  readonly options: unknown;
  request(...args: unknown[]): unknown;
}

interface Adapter {
  underlyingDriver(): unknown;
}

interface Engine {
  transaction: unknown;
  start(): Promise<void>;
}

/** The gate of the pool that each adapter factory has connected last. */
const gates = new WeakMap<object, Gate>();

/** Prisma has no public way to reach these. */
interface Internals {
  _clientVersion?: string;
  _engine?: Engine;
  _engineConfig?: { adapter?: { adapterName?: string; connect(): Promise<Adapter> } };
  _requestHandler?: { dataloader?: Loader };
}

/**
 * Makes every query of a new `PrismaClient` run under the XID of the task that awaits it, and
 * returns the client. It needs Prisma 7 and `@prisma/adapter-pg` or `@prisma/adapter-mariadb`.
 */
export function instrumentPrisma<T extends { $connect(): unknown }>(client: T): T {
  const { _clientVersion: version, _engine, _engineConfig, _requestHandler } = client as Internals;
  const factory = _engineConfig?.adapter;
  const loader = _requestHandler?.dataloader;
  // Earlier versions run queries in a native engine, which calls back in no task's context.
  if (!version?.startsWith("7.") || !loader?.options || !_engine?.transaction) {
    throw new TypeError(
      `instrumentPrisma takes a PrismaClient of Prisma 7, not ${String(version)}; ` +
        "give Prisma 8 an instrumented pg.Pool as its option pg",
    );
  }
  const hookPool = POOL_HOOKS[factory?.adapterName ?? ""];
  if (!factory || !hookPool) {
    throw new TypeError(
      `instrumentPrisma needs the driver adapter ${Object.keys(POOL_HOOKS).join(" or ")}`,
    );
  }
  once(factory, () => {
    wrap(factory, "connect", async (_, args, connect) => {
      const open = (): unknown => connect(...args);
      const [opened, size] = hookPool === hookMariaDbPool ? withMariaDbPoolSize(open) : [open()];
      const adapter = (await opened) as Adapter;
      gates.set(factory, hookPool(adapter.underlyingDriver() as never, size));
      return adapter;
    });
  });
  once(loader, () => {
    separateBatches(loader);
    // Prisma may load its query compiler first, so the pool learns of this work too late.
    wrap(loader, "request", (_, args, request) => {
      const send = (): unknown => tracked("a query", () => request(...args));
      // Prisma may begin a local transaction for the query, and its `maxWait` must not run yet.
      const { transaction } = Object(args[0]) as { transaction?: { kind?: string } };
      const wait = transaction?.kind === "itx" ? undefined : decisionWait();
      return wait ? wait.then(send) : send();
    });
    wrap(_engine, "transaction", (_, args, step) =>
      tracked("the start or end of a local transaction", async () => {
        const isNested = Boolean((Object(args[2]) as { newTxId?: string }).newTxId);
        if (args[0] !== "start" || isNested || !currentScope()) return step(...args);
        // `maxWait` must not run at the gate, which exists only once Prisma has connected.
        await _engine.start();
        return passEarly(gates.get(factory), () => step(...args));
      }),
    );
    noteTransactions(client);
    markBlocks(client as T & { $transaction: unknown }, "$transaction");
    notePool(client);
  });
  return client;
}

/** A transaction's client hides its connection, but shares a state with its nested transactions. */
function noteTransactions(client: object): void {
  if (!("_createItxClient" in client)) return;
  const beginnings = new WeakMap<object, { beganAt: number }>();
  wrap(client, "_createItxClient", (_, args, create) => {
    const [state, tx] = [Object(args[2]) as object, create(...args) as object];
    noteBeginning(tx, beginnings.getOrInsert(state, { beganAt: performance.now() }));
    return tx;
  });
}

/**
 * Prisma collects each `findUnique`, `$transaction([…])` and query of an interactive transaction
 * until the end of the tick, and then starts them all in the context of the first caller. With a
 * loader for each context, that caller has the same XID as the others.
 */
function separateBatches(shared: Loader): void {
  const Loader = shared.constructor as new (options: unknown) => Loader;
  const loaders = new WeakMap<object, Loader>();
  wrap(shared, "request", (_, args, request) => {
    const context = currentContext();
    if (!context) return request(...args);
    return loaders.getOrInsertComputed(context, () => new Loader(shared.options)).request(...args);
  });
}
