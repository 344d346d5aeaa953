// The rules for a request, which HTTP and gRPC servers share.

import type { IncomingHttpHeaders } from "node:http";

import { type LostRequest, type OrdinaryRequest, type Outside, UNMARKED } from "../context/current.js";
import { PendingWork } from "../context/pending-work.js";
import { processState } from "../context/process-state.js";
import type { Scope } from "../context/scope.js";
import {
  CONTEXT_HEADER,
  isActionPath,
  isCallback,
  readHeaders,
  SEATA_HEADER,
  XID_HEADER,
} from "./headers.js";

/** How long a handler that never responds is taken to go on after its caller has left. */
export const ABANDONED_MS = 30_000;

export interface MiddlewareOptions {
  /**
   * Refuse requests without an XID, except for HTTP's GET, HEAD, OPTIONS and TRACE, gRPC's health
   * and reflection services, and the callbacks of actions.
   */
  strict?: boolean;
  /** Run requests without an XID inside `local`, where they can write. Defaults to true. */
  localByDefault?: boolean;
}

export type RequestContext = Scope | OrdinaryRequest | Outside;

/** A strict server has received a request without an XID. */
export class XidMissing extends Error {}

/** Throws if the request must be refused. */
export function contextOf(
  headers: IncomingHttpHeaders,
  isSafe: boolean,
  { strict, localByDefault = true }: MiddlewareOptions,
  url = "",
): RequestContext {
  processState.noteServing();
  const scope = readHeaders(headers);
  if (scope) return scope;
  if (!strict || isSafe) {
    if (hasLostXid(headers)) return newLostRequest();
    return localByDefault ? newOrdinaryRequest(isSafe) : UNMARKED;
  }
  // Not inside `local`, so a request that only poses as a callback still cannot write.
  if (isCallback(headers) && isActionPath(url)) return UNMARKED;
  throw new XidMissing(
    `this service requires a transaction, and the request has no header ${XID_HEADER}; nothing ` +
      "was done. Make the call inside a transaction, with a client that sends the header",
  );
}

/** Whether the caller is in a transaction, or may have lost its XID. */
export function isFromTransaction(headers: IncomingHttpHeaders): boolean {
  return namesXid(headers) || hasLostXid(headers);
}

export function hasLostXid(headers: IncomingHttpHeaders): boolean {
  return Boolean(headers[CONTEXT_HEADER]?.includes("none")) && !namesXid(headers);
}

function namesXid(headers: IncomingHttpHeaders): boolean {
  return [XID_HEADER, SEATA_HEADER].some((name) => headers[name]?.length);
}

export function newLostRequest(): LostRequest {
  return { ...UNMARKED, isRefused: false };
}

export function newOrdinaryRequest(isSafe: boolean): OrdinaryRequest {
  const ordinaryWork = new PendingWork(() => undefined);
  return { ordinaryWork, reads: isSafe ? "nowait" : "wait", transactions: 0 };
}
