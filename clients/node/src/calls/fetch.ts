import { currentPlace, currentScope } from "../context/current.js";
import { decisionWait } from "../context/decision-wait.js";
import { processState } from "../context/process-state.js";
import { CONTEXT_HEADER, isSafeMethod, writeHeaders } from "./headers.js";
import {
  admitWrite,
  type ClientOptions,
  nameOfRequest,
  OutgoingCall,
  strictnessOf,
} from "./outgoing.js";

/** Returns the headers that make a request part of the running transaction; none outside one. */
export function xidHeaders(): Record<string, string> {
  const scope = currentScope();
  return scope ? writeHeaders(scope) : {};
}

/** Whether the running task may have lost an XID. A strict client tells its callee so. */
export function mayHaveLostXid(): boolean {
  const place = currentPlace();
  return place === undefined ? processState.mayHaveLostXid : place === "unmarked";
}

/**
 * Returns a `fetch` whose requests are part of the running transaction. Unless `strict` is false, a
 * status of 400 or more, or a request that fails, makes the transaction roll back.
 */
export function instrumentFetch(options?: ClientOptions): typeof fetch;
export function instrumentFetch(send?: typeof fetch, options?: ClientOptions): typeof fetch;
export function instrumentFetch(
  first?: typeof fetch | ClientOptions,
  second?: ClientOptions,
): typeof fetch {
  const send = typeof first === "function" ? first : fetch;
  const options = (typeof first === "object" ? first : second) ?? {};
  const strict = strictnessOf(options);
  return async (input, init) => {
    const request = input as Partial<Request & URL>;
    if (currentScope()?.isLate) {
      const signal = init?.signal ?? request.signal;
      await decisionWait(signal);
      signal?.throwIfAborted();
    }
    const scope = currentScope();
    if (!scope && !(strict && mayHaveLostXid())) return send(input, init);
    // As in fetch itself, the headers of `init` replace those of a Request.
    const headers = new Headers(init?.headers ?? request.headers);
    if (!scope) {
      headers.set(CONTEXT_HEADER, "none");
      return send(input, { ...init, headers });
    }

    const address = request.url ?? request.href ?? (input as string);
    const method = init?.method ?? request.method;
    const name = nameOfRequest(method, address);
    if (!isSafeMethod(method)) admitWrite(scope, headers, name, strict);
    const call = new OutgoingCall(scope, name, options);
    call.setHeaders(headers, headers.delete.bind(headers), !isSafeMethod(method));
    try {
      const response = await send(input, { ...init, headers });
      const header = (name: string): unknown => response.headers.get(name);
      const copy = (): ReadableStream<Uint8Array> | null => response.clone().body;
      // A timeout also aborts a body that nobody wanted to read.
      call.watchBody({ stream: response.body, isRead: () => response.bodyUsed, copy }, header);
      // After a redirect, the response does not speak for the first request.
      call.respond(response.redirected ? undefined : headers, response.status, header);
      if (response.status < 400 && !isSafeMethod(method)) call.checkJoined(response.status, header);
      return response;
    } catch (error) {
      call.fail(error);
      throw error;
    }
  };
}
