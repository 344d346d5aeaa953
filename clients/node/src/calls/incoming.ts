// The rules for a request, which HTTP and gRPC servers share.

import type { IncomingHttpHeaders } from "node:http";

import { hasSafetyLevel } from "../context/checks.js";
import type { OrdinaryRequest } from "../context/current.js";
import { PendingWork } from "../context/pending-work.js";
import type { Scope } from "../context/scope.js";
import { CONTEXT_HEADER, isActionPath, isCallback, readHeaders, XID_HEADER } from "./headers.js";

export interface MiddlewareOptions {
  /**
   * Refuse requests without an XID, except for HTTP's GET, HEAD, OPTIONS and TRACE, gRPC's health
   * and reflection services, and the callbacks of actions.
   */
  strict?: boolean;
  /** Run requests without an XID inside `local`, where they can write. On with `ACCEDE_SAFETY=1`. */
  localByDefault?: boolean;
}

export type RequestContext = Scope | OrdinaryRequest | undefined;

/** A strict server has received a request without an XID. */
export class XidMissing extends Error {}

/** Throws if the request must be refused. */
export function contextOf(
  headers: IncomingHttpHeaders,
  isSafe: boolean,
  { strict, localByDefault = hasSafetyLevel() }: MiddlewareOptions,
  url = "",
): RequestContext {
  const scope = readHeaders(headers);
  if (scope) return scope;
  if (!strict || isSafe) {
    const isLocal = localByDefault && !headers[CONTEXT_HEADER]?.includes("none");
    if (!isLocal) return undefined;
    return { ordinaryWork: new PendingWork(() => undefined), reads: isSafe ? "nowait" : "wait" };
  }
  // Not inside `local`, so a request that only poses as a callback still cannot write.
  if (isCallback(headers) && isActionPath(url)) return undefined;
  throw new XidMissing(
    `this service requires a transaction, and the request has no header ${XID_HEADER}; nothing ` +
      "was done. Make the call inside a transaction, with a client that sends the header",
  );
}
