import type { IncomingMessage, ServerResponse } from "node:http";

import {
  type Context,
  currentContext,
  currentScope,
  isOrdinary,
  presumed,
  runIn,
} from "../context/current.js";
import { once, wrap } from "../context/hook.js";

interface Router {
  readonly stack?: readonly object[];
}

/** Express 4 has `_router`, and throws when `router` is read. */
type Request = IncomingMessage & { app?: { _router?: Router; router?: Router } };
type Method = (...args: unknown[]) => unknown;
type Layer = Record<"handle" | "handleRequest" | "handle_request", Method>;

/**
 * Reports the errors of Express's handlers. Express shows them only to later middleware, which
 * usually ignores them once a response has begun, so this hooks the class that calls each handler.
 * In a request with a call id, `track` runs each handler.
 */
export function watchExpressHandlers(
  { app }: Request,
  report: (response: ServerResponse, error: unknown) => Promise<unknown> | undefined,
  track: (response: ServerResponse, handler: () => unknown) => unknown,
): void {
  const layer = (app?._router ?? app?.router)?.stack?.[0];
  if (!layer) return;
  const prototype = Object.getPrototypeOf(layer) as Layer;
  const name = (["handleRequest", "handle_request"] as const).find((name) => name in prototype);
  if (!name) return;
  once(prototype, () => {
    const original = prototype[name];
    wrap(prototype, name, (self, args, proceed) => {
      const [context, scope] = [currentContext(), currentScope()];
      const [request, response, next] = args as [unknown, ServerResponse, Method];
      if (isOrdinary(context)) return proceed(request, response, restoring(context, next));
      if (!scope) return proceed(...args);
      const { handle } = self;
      const value: Method = (...given) => track(response, () => handle(...given));
      // Express skips error handlers here, and knows them by their four parameters.
      const isTracked = scope.callId !== undefined && handle.length <= 3;
      const receiver: unknown = isTracked ? Object.create(self, { handle: { value } }) : self;
      return original.call(receiver, request, response, (error: unknown) => {
        const isFailure = error && error !== "route" && error !== "router";
        const reported = isFailure ? report(response, error) : undefined;
        if (reported) void reported.then(next.bind(undefined, error));
        else next(error);
      });
    });
  });
}

/** Middleware may call `next` from a callback that has no context, as that of a session store. */
function restoring(context: Context, next: Method): Method {
  return (...args) => runIn(currentContext() ?? presumed(context), () => next(...args));
}
