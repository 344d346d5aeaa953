import type { IncomingMessage, ServerResponse } from "node:http";

import { currentScope } from "./context.js";
import { once, wrap } from "./hook.js";

interface Router {
  readonly stack?: readonly object[];
}

/** Express 4 has `_router`, and throws when `router` is read. */
type Request = IncomingMessage & { app?: { _router?: Router; router?: Router } };
type Layer = Record<"handleRequest" | "handle_request", unknown>;

/**
 * Reports the errors of Express's handlers. Express shows them only to later middleware, which
 * usually ignores them once a response has begun, so this hooks the class that calls each handler.
 */
export function watchExpressErrors(
  { app }: Request,
  report: (response: ServerResponse, error: unknown) => Promise<unknown> | undefined,
): void {
  const layer = (app?._router ?? app?.router)?.stack?.[0];
  if (!layer) return;
  const prototype = Object.getPrototypeOf(layer) as Layer;
  const name = (["handleRequest", "handle_request"] as const).find((name) => name in prototype);
  if (!name) return;
  once(prototype, () => {
    wrap(prototype, name, (_, args, handle) => {
      if (!currentScope()) return handle(...args);
      const [request, response, next] = args as [unknown, ServerResponse, (error: unknown) => void];
      return handle(request, response, (error: unknown) => {
        const isFailure = error && error !== "route" && error !== "router";
        const reported = isFailure ? report(response, error) : undefined;
        if (reported) void reported.then(next.bind(undefined, error));
        else next(error);
      });
    });
  });
}
