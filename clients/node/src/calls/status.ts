import type { ServerResponse } from "node:http";

import { currentScope } from "../context/current.js";
import { once, wrap } from "../context/hook.js";

/**
 * Tells a transaction when one of its own tasks sets the response's status. Comparing the status
 * before and after it would blame it for other tasks, and miss a 404 in Koa, which starts with that.
 */
export function watchStatus(response: ServerResponse): void {
  once(response, () => {
    let status = response.statusCode;
    let isSending = false;
    const set = (given: number): void => {
      // HTTP/2 keeps the status behind an accessor of its own.
      if ("stream" in response)
        Reflect.set(Object.getPrototypeOf(response) as object, "statusCode", given, response);
      status = given;
      const scope = isSending ? undefined : currentScope();
      if (scope) scope.errorStatus = given >= 400 ? given : undefined;
    };
    Object.defineProperty(response, "statusCode", { configurable: true, get: () => status, set });
    // Node calls this with the status that was set earlier, and assigns that once more.
    wrap(response, "writeHead", (_, args, writeHead) => {
      if (args[0] !== status && !response.headersSent) set(args[0] as number);
      isSending = true;
      try {
        return writeHead(...args);
      } finally {
        isSending = false;
      }
    });
  });
}
