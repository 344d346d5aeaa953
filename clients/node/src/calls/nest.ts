import type { ServerResponse } from "node:http";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";

import { once, wrap } from "../context/hook.js";

type Reply = ServerResponse & { readonly raw?: ServerResponse };

interface Module {
  readonly ExceptionsHandler: { readonly prototype: { next: unknown } };
}

/**
 * Reports the errors of NestJS's handlers, which it passes to its exception filters without showing
 * them to Express or Fastify. No request leads to the class that does so, so this looks it up.
 */
export function watchNestFilters(report: (response: ServerResponse, error: unknown) => unknown): void {
  const prototype = findNest()?.ExceptionsHandler.prototype;
  if (!prototype) return;
  once(prototype, () => {
    wrap(prototype, "next", (_, args, next) => {
      const [error, host] = args as [unknown, { getArgByIndex(index: number): Reply }];
      const reply = host.getArgByIndex(1);
      report(reply.raw ?? reply, error);
      return next(...args);
    });
  });
}

function findNest(): Module | undefined {
  // NestJS adds this, so other programs do not load it just because it is installed.
  if (!("getMetadata" in Reflect)) return undefined;
  try {
    const load = createRequire(join(process.cwd(), "package.json"));
    const paths = [dirname(process.argv[1] ?? "."), process.cwd()];
    const core = dirname(load.resolve("@nestjs/core", { paths }));
    return load(join(core, "exceptions", "exceptions-handler.js")) as Module;
  } catch {
    return undefined;
  }
}
