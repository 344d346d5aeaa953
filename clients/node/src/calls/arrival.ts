// Gives an HTTP request that joins no transaction its context, from its arrival on. Frameworks run
// code before the middleware, and skip the middleware after an error such as an invalid body.

import type { IncomingMessage, Server, ServerResponse } from "node:http";

import {
  type Context,
  currentLock,
  type LostRequest,
  type OrdinaryRequest,
  presumed,
  runIn,
  runUnder,
  UNMARKED,
} from "../context/current.js";
import { listen, wrap } from "../context/hook.js";
import { processState } from "../context/process-state.js";
import { isCallback, isSafeMethod, ROLLBACK_ONLY_HEADER } from "./headers.js";
import {
  ABANDONED_MS,
  hasLostXid,
  isFromTransaction,
  newLostRequest,
  newOrdinaryRequest,
} from "./incoming.js";

// In the global registry, so that a second copy of this package sees them too.
const ARRIVALS = Symbol.for("accede.arrivals");

interface Arrivals {
  /** Whether all middleware of this process has `localByDefault`. Unset without any. */
  isLocalByDefault?: boolean;
  readonly servers: WeakSet<Server>;
  readonly contexts: WeakMap<IncomingMessage, OrdinaryRequest>;
  readonly lostContexts: WeakMap<ServerResponse, LostRequest>;
  readonly eventContexts: WeakMap<IncomingMessage, Context>;
}

const shared = globalThis as { [ARRIVALS]?: Arrivals };
const arrivals = (shared[ARRIVALS] ??= {
  servers: new WeakSet(),
  contexts: new WeakMap(),
  lostContexts: new WeakMap(),
  eventContexts: new WeakMap(),
});

listen("http.server.request.start", hookServer);

export function noteMiddleware(localByDefault: boolean): void {
  arrivals.isLocalByDefault = localByDefault && arrivals.isLocalByDefault !== false;
}

/** Returns the one context of a request without an XID. */
export function ordinaryContextOf(
  request: IncomingMessage,
  response: ServerResponse,
): OrdinaryRequest {
  const known = arrivals.contexts.get(request);
  if (known) return known;
  const context = newOrdinaryRequest(isSafeMethod(request.method ?? ""));
  arrivals.contexts.set(request, context);
  response.once("close", () => {
    context.reads = "wait";
  });
  return context;
}

/** Returns the one context of a request that has lost its XID. */
export function lostContextOf(response: ServerResponse): LostRequest {
  return arrivals.lostContexts.getOrInsertComputed(response, () => {
    const context = newLostRequest();
    // As late as possible, because an error handler may clear the headers.
    wrap(response, "writeHead", (_, args, writeHead) => {
      if (context.isRefused && !response.headersSent) response.setHeader(ROLLBACK_ONLY_HEADER, "1");
      return writeHead(...args);
    });
    return context;
  });
}

/**
 * Events come from the socket, whose context is not this request's. Body and upload parsers call
 * the next handler from such an event. The context that was given last counts.
 */
export function bindEvents(
  request: IncomingMessage,
  response: ServerResponse,
  context: Context,
): void {
  const contexts = arrivals.eventContexts;
  const isBound = contexts.has(request);
  contexts.set(request, context);
  if (isBound) return;
  const lock = currentLock();
  const emitIn = (given: Context, emit: () => unknown): unknown =>
    runUnder(lock, () => runIn(given, emit));
  wrap(request, "emit", (_, args, emit) =>
    emitIn(presumed(contexts.get(request)), () => emit(...args)),
  );
  // An access log may write at the end of a response that a transaction has sent.
  wrap(response, "emit", (_, args, emit) => emitIn(contexts.get(request), () => emit(...args)));
}

/** Until the request has ended, code without a context may be its handler's, and cannot write. */
export function suspect(request: IncomingMessage, response: ServerResponse): void {
  if (isSafeMethod(request.method ?? "") || response.destroyed) return;
  const end = processState.noteSuspectRequest();
  response.once("close", () => {
    if (response.writableEnded) end();
    else {
      setTimeout(end, ABANDONED_MS).unref();
      wrap(response, "end", (_, args, proceed) => (end(), proceed(...args)));
    }
  });
}

/** Precedes the server's event for each request. */
function hookServer(message: unknown): void {
  const { server } = message as { server: Server };
  if (arrivals.servers.has(server)) return;
  arrivals.servers.add(server);
  wrap(server, "emit", (_, args, emit) => {
    const [event, request, response] = args as [string, IncomingMessage, ServerResponse];
    return event === "request" ? arrive(request, response, () => emit(...args)) : emit(...args);
  });
}

function arrive(request: IncomingMessage, response: ServerResponse, handle: () => unknown): unknown {
  processState.noteServing();
  if (isFromTransaction(request.headers)) {
    // Also without any middleware: the caller's rollback would not undo a write.
    suspect(request, response);
    return runIn(hasLostXid(request.headers) ? lostContextOf(response) : UNMARKED, handle);
  }
  // Strict middleware lets a callback pass, and must be the one to give it its context.
  if (!arrivals.isLocalByDefault || isCallback(request.headers)) return handle();
  const context = ordinaryContextOf(request, response);
  bindEvents(request, response, context);
  return runIn(context, handle);
}
