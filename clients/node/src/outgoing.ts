import { currentScope } from "./context.js";
import { TRANSACTION_HEADERS, writeHeaders } from "./headers.js";

/** Returns the headers that make a request part of the running transaction; none outside one. */
export function xidHeaders(): Record<string, string> {
  const scope = currentScope();
  return scope ? writeHeaders(scope) : {};
}

/** Returns a `fetch` whose requests are part of the running transaction. */
export function instrumentFetch(send: typeof fetch = fetch): typeof fetch {
  return async (input, init) => {
    const scope = currentScope();
    if (!scope) return send(input, init);
    // As in fetch itself, the headers of `init` replace those of a Request.
    const headers = new Headers(init?.headers ?? (input as Partial<Request>).headers);
    for (const name of TRANSACTION_HEADERS) headers.delete(name);
    for (const [name, value] of Object.entries(writeHeaders(scope))) headers.set(name, value);
    return send(input, { ...init, headers });
  };
}
