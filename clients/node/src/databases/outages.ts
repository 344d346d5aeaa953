// A proxy that cannot be reached never learns of the work that was meant for it. So a failure to
// connect or to begin forbids the commit, until a statement succeeds through the same address.

import { currentScope } from "../context/current.js";
import { messageOf } from "../context/errors.js";
import { chainOf } from "../context/failures.js";
import type { Scope } from "../context/scope.js";
import { isBroken } from "./broken-connection.js";
import { kindOf } from "./sql-text.js";

type Settings = Partial<Record<"host" | "port" | "path" | "socketPath", unknown>>;

/** Only a new connection can fail in these ways, as when a dead proxy's name has gone. */
const NO_ROUTE = /^(ENOTFOUND|EAI_AGAIN|E(HOST|NET)UNREACH|ENOENT)$/;

/** Where each pool, client or session is known to lead. A cluster has several addresses. */
const addresses = new WeakMap<object, Set<string>>();
/** Those at which a database itself has answered. */
const directAddresses = new Set<string>();

/** Takes a connection of pg, mysql2 or mariadb, or a driver's settings. mariadb hides its host. */
export function addressOf(connection: unknown): string {
  const { config, info } = Object(connection) as { config?: Settings; info?: Settings };
  const { host, port, path, socketPath = path } = config ?? info ?? (Object(connection) as Settings);
  return typeof socketPath === "string" ? socketPath : `${String(host)}:${String(port)}`;
}

export function noteAddress(source: object, address: string): void {
  addresses.getOrInsertComputed(source, () => new Set()).add(address);
}

export function noteDirect(address: string): void {
  directAddresses.add(address);
}

/** Takes the error of a pool, client or session that has failed to connect or to begin. */
export function noteOutage(
  source: object,
  error: unknown,
  scope: Scope | undefined = currentScope(),
): void {
  const cause = chainOf(error).find((link) => isBroken(link) || NO_ROUTE.test(String(link.code)));
  if (!scope || scope.isFinished || !cause) return;
  if (addresses.get(source)?.isSubsetOf(directAddresses)) return;
  scope.outages.set(
    source,
    `the proxy could not be reached (${messageOf(cause)}) and the work was not repeated, so it is ` +
      "missing; repeat it, let the error through, or run it inside local if it is optional",
  );
}

/** Takes a statement that has succeeded. A driver may answer a ROLLBACK without sending it. */
export function endOutages({ outages }: Scope, address: string, text: string): void {
  if (outages.size === 0 || kindOf(text) === "rollback") return;
  for (const source of outages.keys()) {
    if (addresses.get(source)?.has(address)) outages.delete(source);
  }
}
