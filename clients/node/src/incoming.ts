// The rules for a request, which HTTP and gRPC servers share.

import type { IncomingHttpHeaders } from "node:http";

import type { OrdinaryRequest } from "./context.js";
import { CONTEXT_HEADER, isActionPath, isCallback, readHeaders, XID_HEADER } from "./headers.js";
import { PendingWork } from "./pending-work.js";
import type { Scope } from "./scope.js";

export const LONGEST_HOLD_MS = 30_000;

export interface MiddlewareOptions {
  /**
   * Refuse requests without an XID, except for HTTP's GET, HEAD, OPTIONS and TRACE, gRPC's health
   * and reflection services, and the callbacks of actions.
   */
  strict?: boolean;
  /** Run requests without an XID inside `local`, where `accede.xid=required` allows writes. */
  localByDefault?: boolean;
}

export type RequestContext = Scope | OrdinaryRequest | undefined;

/** A strict server has received a request without an XID. */
export class XidMissing extends Error {}

/** Throws if the request must be refused. */
export function contextOf(
  headers: IncomingHttpHeaders,
  isSafe: boolean,
  { strict, localByDefault }: MiddlewareOptions,
  url = "",
): RequestContext {
  const scope = readHeaders(headers);
  if (scope) return scope;
  if (!strict || isSafe) {
    const isLocal = localByDefault && !headers[CONTEXT_HEADER]?.includes("none");
    return isLocal ? { ordinaryWork: new PendingWork(() => undefined), isSafe } : undefined;
  }
  // Not inside `local`, so a request that only poses as a callback still cannot write.
  if (isCallback(headers) && isActionPath(url)) return undefined;
  throw new XidMissing(
    `this service requires a transaction, and the request has no header ${XID_HEADER}; nothing ` +
      "was done. Make the call inside a transaction, with a client that sends the header",
  );
}

/**
 * Ends the `local` of a request once its work is done. Otherwise a worker that the request has
 * started would make the writes of other requests permanent.
 */
export function endOrdinary({ ordinaryWork: work }: OrdinaryRequest, hasResponded: boolean): void {
  if (work.isSealed) return;
  const close = (): void => void work.closeWhenDone(performance.now() + LONGEST_HOLD_MS, false);
  // A handler goes on when its caller leaves.
  if (hasResponded) close();
  else setTimeout(close, LONGEST_HOLD_MS).unref();
}
