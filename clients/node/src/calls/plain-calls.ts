// Watches all HTTP requests of the process. One that leaves a transaction without its XID says so,
// and a called service with Accede then refuses the writes that a rollback would not undo. It does
// not get the XID itself, which would reach other companies.

import type { ClientRequest, IncomingMessage } from "node:http";

import { currentContext, currentScope, isLost, noteRefusal } from "../context/current.js";
import { listen } from "../context/hook.js";
import {
  CALL_HEADER,
  CONTEXT_HEADER,
  type HeaderReader,
  ROLLBACK_ONLY_HEADER,
  valuesOf,
  WRITTEN_HEADER,
  XID_HEADER,
} from "./headers.js";
import { nameOfRequest } from "./outgoing.js";

/** A request of undici, which is also behind `fetch`. */
interface UndiciRequest {
  readonly method: string;
  readonly origin: unknown;
  readonly path: string;
  readonly headers: unknown;
  addHeader(name: string, value: string): unknown;
}

interface UndiciResponse {
  readonly statusCode: number;
  readonly headers: unknown;
}

type Watcher = (status: number, header: HeaderReader) => void;

const watchers = new WeakMap<object, Watcher>();

listen("undici:request:create", ({ request }: { request: UndiciRequest }) => {
  if (!isWatched()) return;
  const name = nameOfRequest(request.method, String(request.origin) + request.path);
  const sent = readerOf(request.headers);
  if (lacksMark(sent)) request.addHeader(CONTEXT_HEADER, "none");
  watchers.set(request, watcherOf(name, sent));
});

listen("undici:request:headers", (event: { request: object; response: UndiciResponse }) => {
  watchers.get(event.request)?.(event.response.statusCode, readerOf(event.response.headers));
});

listen("http.client.request.created", ({ request }: { request: ClientRequest }) => {
  // Headers that were given as an array, or that have `expect`, are already fixed.
  if (!isWatched() || request.headersSent) return;
  // Only the header has the port.
  const host = String(request.getHeader("host") ?? request.host);
  const name = nameOfRequest(request.method, `${request.protocol}//${host}${request.path}`);
  const sent: HeaderReader = (header) => request.getHeader(header);
  if (lacksMark(sent)) request.setHeader(CONTEXT_HEADER, "none");
  watchers.set(request, watcherOf(name, sent));
});

listen("http.client.response.finish", (event: { request: object; response: IncomingMessage }) => {
  const { request, response } = event;
  watchers.get(request)?.(response.statusCode ?? 0, (name) => response.headers[name]);
});

function isWatched(): boolean {
  return currentScope()?.isLate === false || isLost(currentContext());
}

function lacksMark(sent: HeaderReader): boolean {
  return !sent(XID_HEADER) && !sent(CONTEXT_HEADER);
}

/** Keeps the running task's context, because the response comes from a socket. */
function watcherOf(name: string, sent: HeaderReader): Watcher {
  const [context, scope] = [currentContext(), currentScope()];
  return (status, header) => {
    if (scope && sent(XID_HEADER)) {
      // Only here is a response seen whose redirect the client follows, or that `xidHeaders` led to.
      if (valuesOf(header(WRITTEN_HEADER)).includes("1")) scope.noteWrite();
      scope.openCalls.get(String(sent(CALL_HEADER)))?.checkRedirect(status, header);
    } else if (header(ROLLBACK_ONLY_HEADER)) {
      noteRefusal(context);
      scope?.requestRollback(
        `${name} was sent without the XID, so the called service refused its write; send it ` +
          "with instrumentFetch or instrumentAxios, or inside local if it must survive a rollback",
      );
    }
  };
}

/** Undici has a flat list of names and values, or an object for a response of HTTP/2. */
function readerOf(headers: unknown): HeaderReader {
  return (name) => {
    if (!Array.isArray(headers)) return (Object(headers) as Partial<Record<string, unknown>>)[name];
    const at = headers.findIndex((it, index) => index % 2 === 0 && String(it).toLowerCase() === name);
    return at < 0 ? undefined : String(headers[at + 1]);
  };
}
