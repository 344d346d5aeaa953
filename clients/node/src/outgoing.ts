import { currentScope } from "./context.js";
import { TRANSACTION_HEADERS, writeHeaders } from "./headers.js";
import type { Scope } from "./scope.js";
import { type ClientOptions, nameOfRequest, StrictCall } from "./strict-call.js";

/** What the headers of fetch and axios, and the metadata of gRPC, have in common. */
interface HeaderMap {
  set(name: string, value: string): unknown;
}

/** Returns the headers that make a request part of the running transaction; none outside one. */
export function xidHeaders(): Record<string, string> {
  const scope = currentScope();
  return scope ? writeHeaders(scope) : {};
}

/** Replaces whatever transaction the headers name. */
export function setHeaders(scope: Scope, headers: HeaderMap, remove: (name: string) => void): void {
  for (const name of TRANSACTION_HEADERS) remove(name);
  for (const [name, value] of Object.entries(writeHeaders(scope))) headers.set(name, value);
}

/**
 * Returns a `fetch` whose requests are part of the running transaction. With `strict`, a status of
 * 400 or more, or a request that fails, makes the transaction roll back.
 */
export function instrumentFetch(options?: ClientOptions): typeof fetch;
export function instrumentFetch(send?: typeof fetch, options?: ClientOptions): typeof fetch;
export function instrumentFetch(
  first?: typeof fetch | ClientOptions,
  second?: ClientOptions,
): typeof fetch {
  const send = typeof first === "function" ? first : fetch;
  const options = (typeof first === "object" ? first : second) ?? {};
  return async (input, init) => {
    const scope = currentScope();
    if (!scope) return send(input, init);
    const request = input as Partial<Request & URL>;
    // As in fetch itself, the headers of `init` replace those of a Request.
    const headers = new Headers(init?.headers ?? request.headers);
    setHeaders(scope, headers, headers.delete.bind(headers));
    if (!options.strict) return send(input, { ...init, headers });

    const address = request.url ?? request.href ?? (input as string);
    const name = nameOfRequest(init?.method ?? request.method, address);
    const call = new StrictCall(scope, name, options);
    try {
      const response = await send(input, { ...init, headers });
      // A timeout also aborts a body that nobody wanted to read.
      call.watchBody(response.body, () => response.bodyUsed);
      call.respond(response.status);
      return response;
    } catch (error) {
      call.fail(error);
      throw error;
    }
  };
}
