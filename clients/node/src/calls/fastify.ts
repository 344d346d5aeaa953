import type { IncomingMessage, ServerResponse } from "node:http";

import { type Context, currentContext, isOrdinary, runIn } from "../context/current.js";
import { wrap } from "../context/hook.js";
import type { MiddlewareOptions } from "./incoming.js";
import { middleware, reportError, watchHandler } from "./middleware.js";

// The parts of Fastify that are used here, so that it is not a dependency.
interface Reply {
  readonly raw: ServerResponse;
}

interface Hooks {
  addHook(
    name: "onRequest",
    hook: (request: { raw: IncomingMessage }, reply: Reply, next: () => void) => void,
  ): unknown;
  addHook(
    name: "onError",
    hook: (request: unknown, reply: Reply, error: unknown, next: () => void) => void,
  ): unknown;
  addHook(name: "onRoute", hook: (route: { handler: unknown }) => void): unknown;
}

/** The context of each socket's latest request, if that is ordinary. */
const socketContexts = new WeakMap<object, Context>();

/** {@link middleware} for Fastify. Await `app.register(fastifyPlugin)` before the routes. */
export function fastifyPlugin(
  app: { addHook: unknown },
  options: MiddlewareOptions,
  done: () => void,
): void {
  const hooks = app as Hooks;
  const join = middleware(options);
  hooks.addHook("onRequest", (request, reply, next) => {
    join(request.raw, reply.raw, () => {
      bindTimeout(request.raw);
      next();
    });
  });
  // For the errors of hooks, and those that a handler sends instead of throwing.
  hooks.addHook("onError", (_request, reply, error, next) => {
    void reportError(reply.raw, error);
    next();
  });
  // Fastify only logs an error that comes after the reply.
  hooks.addHook("onRoute", (route) => {
    wrap(route, "handler", (_, args, handle) =>
      watchHandler((args[1] as Reply).raw, () => handle(...args)),
    );
  });
  done();
}

/** Fastify calls `onTimeout` hooks from an event of the socket, which outlives its requests. */
function bindTimeout({ socket, httpVersionMajor }: IncomingMessage): void {
  // HTTP/2 forbids this, and its requests share the socket.
  if (httpVersionMajor !== 1) return;
  if (!socketContexts.has(socket)) {
    wrap(socket, "emit", (_, args, emit) =>
      args[0] === "timeout" ? runIn(socketContexts.get(socket), () => emit(...args)) : emit(...args),
    );
  }
  const context = currentContext();
  socketContexts.set(socket, isOrdinary(context) ? context : undefined);
}

// Without this, Fastify would apply the hooks only to routes that the plugin itself adds.
Object.assign(fastifyPlugin, { [Symbol.for("skip-override")]: true });
