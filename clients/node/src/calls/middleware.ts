import type { IncomingMessage, ServerResponse } from "node:http";

import { bound, isLost, isOrdinary, isOutside } from "../context/current.js";
import { messageOf } from "../context/errors.js";
import { bindEvents, lostContextOf, noteMiddleware, ordinaryContextOf, suspect } from "./arrival.js";
import { BufferedResponse } from "./buffered-response.js";
import { watchExpressHandlers } from "./express.js";
import { CALL_HEADER, isSafeMethod, onwardCallId } from "./headers.js";
import {
  contextOf,
  hasLostXid,
  isFromTransaction,
  type MiddlewareOptions,
  type RequestContext,
} from "./incoming.js";
import { JoinedRequest } from "./joined-request.js";
import { watchNestFilters } from "./nest.js";
import { nameOfRequest } from "./outgoing.js";
import { checkProof, type ProofRefusal } from "./proof-check.js";

// In the global registry, so that a second copy of this package finds it too.
// That copy may be an older one, so the key and the field `held` keep their names.
const BUFFERED: unique symbol = Symbol.for("accede.held");

type Response = ServerResponse & {
  [BUFFERED]?: { context: RequestContext; held: BufferedResponse; joined: JoinedRequest };
};

export type Middleware = (
  request: IncomingMessage,
  response: ServerResponse,
  next: () => unknown,
) => void;

/**
 * Returns middleware for Express, NestJS or `node:http` that runs each request in the transaction
 * that its headers name. It holds that request's response until its work is in the transaction, and
 * otherwise responds with 424. So does a repeat of a call that may have written. A request with
 * invalid headers, or with an XID but not its proof, gets status 400.
 */
export function middleware(options: MiddlewareOptions = {}): Middleware {
  // Express would otherwise leave every request unanswered.
  if ("headers" in options) throw new TypeError("write app.use(middleware()), with parentheses");
  noteMiddleware(options.localByDefault ?? true);
  watchNestFilters(reportError);
  const admit: Middleware = (request, response: Response, next) => {
    // Express and Fastify may have changed `url`.
    const url = (request as { originalUrl?: string }).originalUrl ?? request.url ?? "";
    const isSafe = isSafeMethod(request.method ?? "");
    let context: RequestContext;
    let starting: Promise<boolean> | undefined;
    try {
      context = response[BUFFERED]?.context ?? contextOf(request.headers, isSafe, options, url);
    } catch (error) {
      if (hasLostXid(request.headers)) lostContextOf(response).isRefused = true;
      refuse(response, 400, messageOf(error));
      return;
    }
    if (isLost(context)) context = lostContextOf(response);
    if (isOrdinary(context)) context = ordinaryContextOf(request, response);
    else if (isOutside(context)) {
      // Also here, because the arrival of a request of HTTP/2 is not seen.
      if (isFromTransaction(request.headers)) suspect(request, response);
    } else if (!response[BUFFERED]) {
      const joined = new JoinedRequest(context, nameOfRequest(request.method, url), !isSafe);
      response[BUFFERED] = { context, held: new BufferedResponse(response, joined), joined };
      if (context.callId !== undefined) replaceCallId(request, onwardCallId(context.callId));
      if (isSafe) joined.startAtFirstWrite();
      else starting = joined.start(joined.name);
    }
    watchExpressHandlers(request, reportError, track);
    bindEvents(request, response, context);
    const proceed = bound(context, () => void watchHandler(response, next));
    if (!starting) proceed();
    void starting?.then((mayRun) => {
      // Outside the promise, which would turn an exception of the handler into a rejection.
      if (mayRun) process.nextTick(proceed);
      // The buffered response turns this into 424.
      else if (!response.headersSent) response.writeHead(200).end();
    });
  };
  return (request, response: Response, next) => {
    let checking: Promise<ProofRefusal | undefined> | undefined;
    try {
      if (!response[BUFFERED]) checking = checkProof(request.headers);
    } catch (error) {
      refuse(response, 400, messageOf(error));
      return;
    }
    if (!checking) admit(request, response, next);
    void checking?.then((refusal) => {
      // The caller may have left meanwhile, or a timeout may have responded.
      if (response.destroyed || response.headersSent) return;
      if (refusal) refuse(response, refusal.status, refusal.text);
      // Outside the promise, which would turn an exception of the handler into a rejection.
      else process.nextTick(admit, request, response, next);
    });
  };
}

function refuse(response: ServerResponse, status: number, text: string): void {
  response.writeHead(status, { "content-type": "text/plain; charset=utf-8" });
  response.end(text);
}

function replaceCallId({ headers, rawHeaders = [] }: Partial<IncomingMessage>, id: string): void {
  if (headers) headers[CALL_HEADER] = id;
  for (let name = 0; name < rawHeaders.length; name += 2)
    if (rawHeaders[name]?.toLowerCase() === CALL_HEADER) rawHeaders[name + 1] = id;
}

/** Runs a handler, and keeps the response from succeeding if it throws after responding. */
export function watchHandler(response: Response, handler: () => unknown): unknown {
  if (!response[BUFFERED]) return handler();
  const report = (error: unknown): void => void reportError(response, error);
  try {
    return response[BUFFERED].joined.track(handler, report);
  } catch (error) {
    report(error);
    throw error;
  }
}

function track(response: Response, handler: () => unknown): unknown {
  return response[BUFFERED] ? response[BUFFERED].joined.track(handler) : handler();
}

export function reportError(response: Response, error: unknown): Promise<unknown> | undefined {
  return response[BUFFERED]?.held.fail(error);
}
