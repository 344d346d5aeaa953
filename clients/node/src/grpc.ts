// Interceptors for @grpc/grpc-js.

import { bound, type Context, currentContext, currentScope, runIn } from "./context.js";
import { messageOf } from "./errors.js";
import { TRANSACTION_HEADERS } from "./headers.js";
import { wrap } from "./hook.js";
import {
  contextOf,
  type MiddlewareOptions,
  objectionTo,
  refusalOf,
  XidMissing,
} from "./incoming.js";
import { setHeaders } from "./outgoing.js";
import { type ClientOptions, StrictCall } from "./strict-call.js";

const OK = 0;
const INVALID_ARGUMENT = 3;
const FAILED_PRECONDITION = 9;
const ABORTED = 10;

// The parts of the library that are used here, so that it is not a dependency.
interface Metadata {
  get(name: string): unknown[];
  set(name: string, value: string): void;
  remove(name: string): void;
  clone(): Metadata;
}

interface Method {
  readonly path: string;
  readonly responseStream: boolean;
}

interface Status {
  readonly code: number;
  readonly details: string;
}

type Listener<Event extends string> = Record<Event, (value?: unknown) => void>;
type ClientEvent = "onReceiveMetadata" | "onReceiveMessage" | "onReceiveStatus";
type ServerEvent = "onReceiveMetadata" | "onReceiveMessage" | "onReceiveHalfClose" | "onCancel";

interface ServerCall {
  start(listener: Listener<ServerEvent>): void;
  sendMessage(message: unknown, callback: () => void): void;
  sendStatus(status: Status): void;
}

// Both return `never`, which fits the library's classes without importing them.
export type GrpcClientInterceptor = <Options extends { method_definition: { path: string } }>(
  options: Options,
  nextCall: (options: Options) => { start: unknown },
) => never;
export type GrpcServerInterceptor = (method: Method, call: object) => never;

/**
 * Returns an interceptor that makes a client's calls part of the running transaction. It is strict
 * unless the options say otherwise, and `allow` takes gRPC's status codes.
 */
export function grpcClientInterceptor(options: ClientOptions = {}): GrpcClientInterceptor {
  return (callOptions, nextCall) => {
    const [context, scope] = [currentContext(), currentScope()];
    const call = nextCall(callOptions);
    wrap(call, "start", (_, args, start) => {
      const metadata = (args[0] as Metadata).clone();
      const listener = args[1] as Partial<Listener<ClientEvent>> | undefined;
      if (scope) setHeaders(scope, metadata, metadata.remove.bind(metadata));
      const name = `the gRPC call ${callOptions.method_definition.path}`;
      const strict =
        scope && options.strict !== false ? new StrictCall(scope, name, options) : null;
      // The events come from a connection that all calls share.
      const forward = (event: ClientEvent): ((value: unknown) => void) =>
        bound(context, (value) => listener?.[event]?.(value));
      return start(metadata, {
        onReceiveMetadata: forward("onReceiveMetadata"),
        onReceiveMessage: forward("onReceiveMessage"),
        onReceiveStatus: (status: Status) => {
          strict?.respond(status.code, status.code !== OK);
          forward("onReceiveStatus")(status);
        },
      });
    });
    return call as never;
  };
}

/**
 * Returns an interceptor that runs each call in the transaction that its metadata names. It holds
 * the status until the call's work is in the transaction, and otherwise sends ABORTED.
 */
export function grpcServerInterceptor(options: MiddlewareOptions = {}): GrpcServerInterceptor {
  return (method, call) => {
    const joined = joinCall(call as ServerCall, method, options);
    // Not in place, because the library calls its own `sendStatus` when a deadline passes.
    return new Proxy(call, {
      get: (_, name): unknown => {
        const owner = name in joined ? joined : call;
        const member: unknown = Reflect.get(owner, name);
        return typeof member === "function" ? member.bind(owner) : member;
      },
    }) as never;
  };
}

function joinCall(call: ServerCall, method: Method, options: MiddlewareOptions): ServerCall {
  const isSafe = /^\/grpc\.(health|reflection)\./.test(method.path);
  let context: Context;
  return {
    start(listener) {
      const forward = (event: ServerEvent) => (value: unknown) => {
        runIn(context, () => {
          listener[event](value);
        });
      };
      call.start({
        onReceiveMetadata(metadata) {
          try {
            context = contextOf(headersOf(metadata as Metadata), isSafe, options);
          } catch (error) {
            const code = error instanceof XidMissing ? FAILED_PRECONDITION : INVALID_ARGUMENT;
            call.sendStatus({ code, details: messageOf(error) });
            return;
          }
          forward("onReceiveMetadata")(metadata);
        },
        onReceiveMessage: forward("onReceiveMessage"),
        onReceiveHalfClose: forward("onReceiveHalfClose"),
        onCancel: forward("onCancel"),
      });
    },
    sendMessage(message, callback) {
      if (typeof context === "object" && !method.responseStream) context.work.seal();
      call.sendMessage(message, bound(context, callback));
    },
    sendStatus(status) {
      const scope = context;
      if (typeof scope !== "object") {
        call.sendStatus(status);
        return;
      }
      void objectionTo(scope).then((objection) => {
        const isFalse = objection !== undefined && status.code === OK;
        // Metadata is limited in size, and an error may quote a whole statement.
        const details = refusalOf(scope, objection ?? "").slice(0, 1000);
        call.sendStatus(isFalse ? { code: ABORTED, details: wellFormed(details) } : status);
      });
    },
  };
}

function headersOf(metadata: Metadata): Record<string, string[]> {
  return Object.fromEntries(
    TRANSACTION_HEADERS.map((name) => [name, metadata.get(name).map(String)]),
  );
}

/** The library's `encodeURI` throws for a lone surrogate. */
function wellFormed(text: string): string {
  return Buffer.from(text).toString();
}
