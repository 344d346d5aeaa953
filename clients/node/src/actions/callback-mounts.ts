// Connects the callbacks of actions to the servers of node:http, Fastify and the Fetch API.

import { subscribe } from "node:diagnostics_channel";
import type { IncomingMessage, ServerResponse } from "node:http";

import { isCallback } from "../calls/headers.js";
import { wrap } from "../context/hook.js";
import type { Listener } from "../coordinator/overrides.js";
import { type Callback, Rejection, type Reply } from "./callbacks.js";

const MAX_BODY_BYTES = 2 * 1024 * 1024;

export type FastifyPlugin = (app: object, options: unknown, done: () => void) => void;
type Answer = (callback: Callback) => Promise<Reply>;

// The parts of Fastify that are used here, so that it is not a dependency.
interface Fastify {
  removeAllContentTypeParsers(): unknown;
  addContentTypeParser(type: "*", parse: () => Promise<void>): unknown;
  all(
    path: string,
    handle: (request: { raw: IncomingMessage }, reply: FastifyReply) => void,
  ): unknown;
}

interface FastifyReply {
  readonly raw: ServerResponse;
  hijack(): unknown;
}

class Body {
  readonly #chunks: Uint8Array[] = [];
  #bytes = 0;

  /** Reads to the end even past the limit, or the sender might never see the response. */
  static async read(stream: AsyncIterable<Uint8Array | string> | []): Promise<Buffer> {
    const body = new Body();
    for await (const chunk of stream) body.add(chunk);
    return body.content();
  }

  add(chunk: Uint8Array | string): void {
    const bytes = typeof chunk === "string" ? Buffer.from(chunk) : chunk;
    this.#bytes += bytes.length;
    if (this.#bytes <= MAX_BODY_BYTES) this.#chunks.push(bytes);
  }

  content(): Buffer {
    if (this.#bytes > MAX_BODY_BYTES) throw new Rejection(413, "the body is larger than 2 MiB");
    return Buffer.concat(this.#chunks);
  }
}

const recorded = new WeakMap<IncomingMessage, Body>();
let isRecording = false;

/**
 * The signature covers the raw bytes, and most applications put `express.json()` before all routes.
 * So the body of a callback is recorded from its arrival, while whoever comes first reads it.
 */
function recordBodies(): void {
  if (isRecording) return;
  isRecording = true;
  subscribe("http.server.request.start", (message) => {
    const { request } = message as { request: IncomingMessage };
    if (!isCallback(request.headers)) return;
    const body = new Body();
    recorded.set(request, body);
    wrap(request, "emit", (_, args, emit) => {
      if (args[0] === "data") body.add(args[1] as Uint8Array | string);
      return emit(...args);
    });
  });
}

async function rawBodyOf(request: IncomingMessage): Promise<Buffer> {
  const isUnread = !request.readableDidRead && !request.readableEnded;
  const rest = await Body.read(request.readableEnded ? [] : request);
  // Anything but a callback fails the verification, whatever its body.
  if (isUnread || !isCallback(request.headers)) return rest;
  const { rawBody, body } = request as { rawBody?: unknown; body?: unknown };
  const raw = recorded.get(request)?.content() ?? rawBody ?? body;
  if (Buffer.isBuffer(raw)) return raw;
  throw new Error(
    "its body is parsed, but the signature covers the raw bytes; mount actions.handler() " +
      "before any body parser",
  );
}

export function listenerOf(answer: Answer): Listener {
  recordBodies();
  return (request, response) => {
    const { method, headers } = request;
    void answer({ method, headers, readBody: () => rawBodyOf(request) }).then((reply) => {
      // Middleware with a timeout may have responded.
      if (!response.headersSent) response.writeHead(reply.status, reply.headers).end(reply.body);
    });
  };
}

export function fastifyPluginOf(listener: Listener): FastifyPlugin {
  return (instance, _, done) => {
    const app = instance as Fastify;
    // Fastify applies these to the plugin's own routes only.
    app.removeAllContentTypeParsers();
    app.addContentTypeParser("*", () => Promise.resolve());
    app.all("/*", (request, reply) => {
      reply.hijack();
      listener(request.raw, reply.raw);
    });
    done();
  };
}

export function fetchHandlerOf(answer: Answer): (request: Request) => Promise<Response> {
  return async (request) => {
    const { body, ...head } = await answer({
      method: request.method,
      headers: Object.fromEntries(request.headers),
      readBody: () => Body.read(request.body ?? []),
    });
    return new Response(body, head);
  };
}
