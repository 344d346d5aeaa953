import { addressOf, noteAddress } from "../outages.js";
import type { Peer, Route } from "./bypass.js";
import type { Pool } from "./postgres-js-lease.js";
import {
  noteParameter,
  PID_PARAMETER,
  type PostgresSession,
  refusePooler,
  ROUTE_PARAMETERS,
  setsXid,
  WRITTEN_PARAMETER,
} from "./session.js";

/**
 * Follows the proxy's announcements to a pool of postgres.js, which does not say on which of its
 * connections they arrive. A commit's result follows its announcement, so the session that gets a
 * result from the same read of the socket has written. If the two arrive apart, the write counts for
 * every session that may be committing under the announced XID.
 */
export class PoolRoute implements Route {
  readonly address: string;
  peer?: Peer;
  hasLedToPrimary?: boolean;
  readsCanWait?: boolean;
  isPooled?: boolean;
  readonly hasOwnDefault: boolean;
  readonly sessions: Set<PostgresSession> = new Set();
  /** The sessions whose callback of `sql.begin` has not returned, so that they cannot be committing. */
  readonly midway: WeakSet<PostgresSession> = new WeakSet();
  readonly #unclaimed: string[] = [];
  /** Those that the proxy has announced, until the pool has been checked for a pooler. */
  readonly #pids = new Set<number>();

  constructor({ parameters, options }: Pool) {
    this.address = addressOf(options);
    noteAddress(this, this.address);
    const login = options?.connection ?? {};
    this.hasOwnDefault = setsXid(login.options) || Boolean(login["accede.xid"]);
    for (const name of ROUTE_PARAMETERS) {
      observe(parameters, name, (value) => {
        noteParameter(this, name, value);
      });
    }
    // The announcements to earlier connections are gone.
    if (PID_PARAMETER in parameters) this.isPooled = false;
    observe(parameters, PID_PARAMETER, (pid) => this.isPooled ?? this.#pids.add(Number(pid)));
    observe(parameters, WRITTEN_PARAMETER, (value) => {
      this.#unclaimed.push(value);
      const candidates = [...this.sessions].filter((session) => !this.midway.has(session));
      // After all promises that this read settles.
      queueMicrotask(() => {
        process.nextTick(this.claimWrites.bind(this), candidates);
      });
    });
  }

  /** Runs a statement of this package, unless a pooler is in the way. The first result shows that. */
  async checked(run: () => PromiseLike<unknown[]>): Promise<unknown[]> {
    refusePooler(this);
    const result = await run();
    const pid = (result as { state?: { pid?: number | null } }).state?.pid;
    this.isPooled ??= this.#pids.size > 0 && pid != null && !this.#pids.has(pid >>> 0);
    refusePooler(this);
    return result;
  }

  claimWrites(sessions: PostgresSession[]): void {
    for (const value of this.#unclaimed.splice(0)) {
      for (const session of sessions) session.noteWritten(value);
    }
  }
}

/** Not with the option `onparameter`, which the connections of version 3 have already copied. */
function observe(
  parameters: Record<string, string>,
  name: string,
  listener: (value: string) => unknown,
): void {
  let current = parameters[name];
  Object.defineProperty(parameters, name, {
    get: () => current,
    set: (value: string) => {
      current = value;
      listener(value);
    },
  });
}
