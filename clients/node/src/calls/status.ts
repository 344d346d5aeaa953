// Tells a transaction when one of its own tasks sets a response's status. Comparing the status before
// and after it would blame it for other tasks, and miss a 404 in Koa, which starts with that.
// The hooks are on the prototypes, because an accessor on each response doubles a request's CPU time.

import { channel } from "node:diagnostics_channel";
import { ServerResponse } from "node:http";
import { Http2ServerResponse } from "node:http2";

import { currentScope } from "../context/current.js";
import { listen, wrap } from "../context/hook.js";

/** Under Jest, each file has its own context, and all share the first file's hooks. */
const CHANNEL = "accede.status";
/** Not with `once`, which would make each response look hooked. */
const WATCHED = Symbol.for("accede.watchesStatus");
const STATUS = Symbol("statusCode");

interface Response extends Pick<ServerResponse, "statusCode" | "headersSent"> {
  readonly writeHead: unknown;
  [STATUS]?: number;
}

const statuses = channel(CHANNEL);
let isSending = false;

listen(CHANNEL, (status: number) => {
  const scope = currentScope();
  if (scope) scope.errorStatus = status >= 400 ? status : undefined;
});
watchStatus(ServerResponse.prototype);
watchStatus(Http2ServerResponse.prototype);

function watchStatus(prototype: Response): void {
  if (WATCHED in prototype) return;
  Object.defineProperty(prototype, WATCHED, { value: true });
  // HTTP/2 has an accessor already, and HTTP/1 only a default value.
  const original = Object.getOwnPropertyDescriptor(prototype, "statusCode") ?? {};
  Object.defineProperty(prototype, "statusCode", {
    get(this: Response): unknown {
      return original.get ? original.get.call(this) : (this[STATUS] ?? original.value);
    },
    set(this: Response, status: number): void {
      if (original.set) original.set.call(this, status);
      else this[STATUS] = status;
      if (!isSending) statuses.publish(status);
    },
  });
  // Node calls this with the status that was set earlier, and assigns that once more.
  wrap(prototype, "writeHead", (response, args, writeHead) => {
    if (args[0] !== response.statusCode && !response.headersSent) statuses.publish(args[0]);
    isSending = true;
    try {
      return writeHead(...args);
    } finally {
      isSending = false;
    }
  });
}
