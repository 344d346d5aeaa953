// The rules for a request, which HTTP and gRPC servers share.

import type { IncomingHttpHeaders } from "node:http";

import type { Context } from "./context.js";
import { readHeaders, XID_HEADER } from "./headers.js";
import type { Scope } from "./scope.js";

const LONGEST_HOLD_MS = 30_000;

export interface MiddlewareOptions {
  /**
   * Refuse requests without an XID, except for HTTP's GET, HEAD, OPTIONS and TRACE, and for gRPC's
   * health and reflection services.
   */
  strict?: boolean;
  /** Run requests without an XID inside `local`, where `accede.xid=required` allows writes. */
  localByDefault?: boolean;
}

/** A strict server has received a request without an XID. */
export class XidMissing extends Error {}

/** Throws if the request must be refused. */
export function contextOf(
  headers: IncomingHttpHeaders,
  isSafe: boolean,
  { strict, localByDefault }: MiddlewareOptions,
): Context {
  const scope = readHeaders(headers);
  if (scope) return scope;
  if (!strict || isSafe) return localByDefault ? "local" : undefined;
  throw new XidMissing(
    `this service requires a transaction, and the request has no header ${XID_HEADER}; nothing ` +
      "was done. Make the call inside a transaction, with a client that sends the header",
  );
}

/**
 * Waits for the request's work and finishes its scope. Resolves to the reason why the request must
 * not succeed, if any. The cursors that feed a stream cannot end before it does.
 */
export async function objectionTo(scope: Scope, isStream = false): Promise<string | undefined> {
  const until = Math.min(scope.deadline ?? Infinity, performance.now() + LONGEST_HOLD_MS);
  const pending = await scope.work.closeWhenDone(until, !isStream);
  return scope.rollbackReason ?? pending;
}

export function refusalOf({ xid }: Scope, objection: string): string {
  return `transaction ${xid} must roll back: ${objection}`;
}
