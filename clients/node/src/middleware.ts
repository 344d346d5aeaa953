import type { IncomingMessage, ServerResponse } from "node:http";

import { bound, runIn, type Scope } from "./context.js";
import { messageOf } from "./errors.js";
import { readHeaders, XID_HEADER } from "./headers.js";

const SAFE_METHODS = new Set(["GET", "HEAD", "OPTIONS", "TRACE"]);

export interface MiddlewareOptions {
  /** Refuse requests without an XID, unless their method is GET, HEAD, OPTIONS or TRACE. */
  strict?: boolean;
}

export type Middleware = (
  request: IncomingMessage,
  response: ServerResponse,
  next: () => unknown,
) => void;

/**
 * Returns middleware for Express or `node:http` that runs each request in the transaction that its
 * headers name. A request with invalid headers gets status 400.
 */
export function middleware(options: MiddlewareOptions = {}): Middleware {
  // Express would otherwise leave every request unanswered.
  if ("headers" in options) throw new TypeError("write app.use(middleware()), with parentheses");
  return (request, response, next) => {
    let scope: Scope | undefined;
    try {
      scope = scopeOf(request, options);
    } catch (error) {
      response.writeHead(400, { "content-type": "text/plain; charset=utf-8" });
      response.end(messageOf(error));
      return;
    }
    // Events come from the socket, whose context is not this request's. Body and upload parsers
    // call the next handler from such an event.
    request.emit = bound(scope, request.emit.bind(request));
    response.emit = bound(scope, response.emit.bind(response));
    runIn(scope, next);
  };
}

function scopeOf(request: IncomingMessage, { strict }: MiddlewareOptions): Scope | undefined {
  const scope = readHeaders(request.headers);
  if (scope || !strict || SAFE_METHODS.has(request.method ?? "")) return scope;
  throw new Error(
    `this service requires a transaction, and the request has no header ${XID_HEADER}; nothing ` +
      "was done. Make the call inside a transaction, with an HTTP client that sends the header",
  );
}
