// Interceptors for @grpc/grpc-js.

import {
  bound,
  currentContext,
  currentScope,
  isLost,
  isOrdinary,
  isOutside,
  noteRefusal,
  runIn,
} from "../context/current.js";
import { decisionWait } from "../context/decision-wait.js";
import { messageOf } from "../context/errors.js";
import { wrap } from "../context/hook.js";
import { processState } from "../context/process-state.js";
import type { Scope } from "../context/scope.js";
import { mayHaveLostXid } from "./fetch.js";
import { delayedCall } from "./grpc-delay.js";
import {
  CALL_HEADER,
  CONTEXT_HEADER,
  onwardCallId,
  ROLLBACK_ONLY_HEADER,
  TRANSACTION_HEADERS,
  WRITTEN_HEADER,
} from "./headers.js";
import {
  ABANDONED_MS,
  contextOf,
  hasLostXid,
  isFromTransaction,
  type MiddlewareOptions,
  type RequestContext,
  XidMissing,
} from "./incoming.js";
import { type Ending, JoinedRequest } from "./joined-request.js";
import {
  admitWrite,
  type ClientOptions,
  OutgoingCall,
  refuseLateCall,
  strictnessOf,
} from "./outgoing.js";
import { checkProof } from "./proof-check.js";

const OK = 0;
const INVALID_ARGUMENT = 3;
const FAILED_PRECONDITION = 9;
const ABORTED = 10;
/**
 * CANCELLED, UNKNOWN, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE
 * and DATA_LOSS.
 */
const FAILURES = new Set([1, 2, 4, 8, 12, 13, 14, 15]);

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
  readonly metadata?: Metadata | null;
}

type Listener<Event extends string> = Record<Event, (value?: unknown) => void>;
type ClientEvent = "onReceiveMetadata" | "onReceiveMessage" | "onReceiveStatus";
type ServerEvent = "onReceiveMetadata" | "onReceiveMessage" | "onReceiveHalfClose" | "onCancel";

interface ClientCall {
  cancelWithStatus(code: number, details: string): void;
}

interface ServerCall {
  start(listener: Listener<ServerEvent>): void;
  sendMetadata(metadata: Metadata): void;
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
  const isStrict = strictnessOf(options);
  const intercept: GrpcClientInterceptor = (callOptions, nextCall) => {
    const wait = decisionWait();
    if (wait) {
      const { deadline } = callOptions as { deadline?: Date | number };
      return delayedCall(wait, () => intercept(callOptions, nextCall), deadline) as never;
    }
    const [context, scope] = [currentContext(), currentScope()];
    const lacksXid = isLost(context) || (isStrict && mayHaveLostXid());
    const call = nextCall(callOptions);
    wrap(call, "start", (_, args, start) => {
      const metadata = (args[0] as Metadata).clone();
      const listener = args[1] as Partial<Listener<ClientEvent>> | undefined;
      if (lacksXid) metadata.set(CONTEXT_HEADER, "none");
      const name = `the gRPC call ${callOptions.method_definition.path}`;
      // The events come from a connection that all calls share.
      const forward = (event: ClientEvent): ((value: unknown) => void) =>
        bound(context, (value) => listener?.[event]?.(value));
      if (isStrict && scope?.isFinished) {
        const [code, details] = [FAILED_PRECONDITION, refuseLateCall(scope, name).message];
        // The channel counts a call from its creation, even if it never starts.
        (call as unknown as ClientCall).cancelWithStatus(code, details);
        const status: Status = { code, details, metadata: emptyLike(metadata) };
        process.nextTick(forward("onReceiveStatus"), status);
        return undefined;
      }
      if (scope)
        runIn(context, () => {
          admitWrite(scope, metadata, name, isStrict);
        });
      const outgoing = scope && new OutgoingCall(scope, name, options);
      outgoing?.setHeaders(metadata, metadata.remove.bind(metadata), true);
      let head: Metadata | undefined;
      return start(metadata, {
        onReceiveMetadata: (received: Metadata) => {
          head = received.clone();
          forward("onReceiveMetadata")(received);
        },
        onReceiveMessage: forward("onReceiveMessage"),
        onReceiveStatus: (status: Status) => {
          if (status.metadata?.get(ROLLBACK_ONLY_HEADER).length) noteRefusal(context);
          forward("onReceiveStatus")(outgoing ? judged(outgoing, metadata, status, head) : status);
        },
      });
    });
    return call as never;
  };
  return intercept;
}

/** Ends a call, and returns the status for its caller. An empty stream may have no `head`. */
function judged(call: OutgoingCall, sent: Metadata, status: Status, head?: Metadata): Status {
  const header = (name: string): unknown =>
    [head, status.metadata].flatMap((metadata) => metadata?.get(name) ?? []);
  call.respond(sent, status.code, header, status.code !== OK);
  try {
    if (status.code === OK) call.checkJoined(OK, header);
    return status;
  } catch (error) {
    return { ...status, code: FAILED_PRECONDITION, details: messageOf(error) };
  }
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
  let context: RequestContext | undefined;
  let endSuspicion: (() => void) | undefined;
  let received: Metadata;
  let joined: JoinedRequest | undefined;
  let hasSentHead = false;
  let hasSentStatus = false;
  let isCanceled = false;
  const confirming = (given?: Metadata | null): Metadata => {
    const metadata = given?.clone() ?? emptyLike(received);
    for (const [name, value] of Object.entries(joined?.headers ?? {})) metadata.set(name, value);
    return metadata;
  };
  const sendMetadata = (metadata?: Metadata): void => {
    if (hasSentHead) return;
    const head = confirming(metadata);
    // The call may yet write, so only the trailers can tell.
    if (joined) head.remove(WRITTEN_HEADER);
    call.sendMetadata(head);
    hasSentHead = true;
  };
  const sendStatus = (status: Status): void => {
    if (isOrdinary(context)) context.reads = "wait";
    endSuspicion?.();
    endSuspicion = undefined;
    if (!joined) {
      const own = currentScope();
      if (own && status.code !== OK) own.errorStatus = status.code;
      call.sendStatus(isLost(context) && context.isRefused ? marked(status, received) : status);
      return;
    }
    void finalStatus(joined, status, received).then((last) => {
      // A head before an error would turn off the client's retry policy.
      if (last.code === OK) sendMetadata();
      hasSentStatus = true;
      call.sendStatus({ ...last, metadata: confirming(last.metadata) });
    });
  };
  const refuse = (error: unknown): void => {
    const code = error instanceof XidMissing ? FAILED_PRECONDITION : INVALID_ARGUMENT;
    const status = { code, details: messageOf(error) };
    call.sendStatus(hasLostXid(headersOf(received)) ? marked(status, received) : status);
  };
  return {
    sendMetadata,
    sendStatus,
    start(listener) {
      const forward = (event: ServerEvent) => (value: unknown) => {
        runIn(context, () => {
          listener[event](value);
        });
      };
      const admit = (): void => {
        try {
          context = contextOf(headersOf(received), isSafe, options);
        } catch (error) {
          refuse(error);
          return;
        }
        if (isOutside(context)) {
          if (!isSafe && isFromTransaction(headersOf(received)))
            endSuspicion = processState.noteSuspectRequest();
        } else if (!isOrdinary(context)) {
          if (isJoinedAlready(context)) context = currentScope();
          else joined = new JoinedRequest(context, `the gRPC call ${method.path}`);
        }
        if (joined?.scope.callId) received.set(CALL_HEADER, onwardCallId(joined.scope.callId));
        // No message arrives meanwhile, because the library reads only after the metadata.
        const starting = joined?.start(`POST ${method.path}`);
        if (!starting) forward("onReceiveMetadata")(received);
        void starting?.then((mayRun) => {
          if (mayRun && !isCanceled) forward("onReceiveMetadata")(received);
          // A refusal turns this into ABORTED, and a canceled call is released.
          else sendStatus({ code: OK, details: "" });
        });
      };
      call.start({
        onReceiveMetadata(metadata) {
          received = metadata as Metadata;
          let checking;
          try {
            checking = checkProof(headersOf(received));
          } catch (error) {
            refuse(error);
            return;
          }
          if (!checking) admit();
          void checking?.then((refusal) => {
            if (isCanceled) return;
            const code = refusal?.status === 400 ? INVALID_ARGUMENT : ABORTED;
            if (refusal) call.sendStatus({ code, details: refusal.text });
            else admit();
          });
        },
        onReceiveMessage: forward("onReceiveMessage"),
        onReceiveHalfClose: forward("onReceiveHalfClose"),
        onCancel(value) {
          isCanceled = true;
          if (isOrdinary(context)) context.reads = "wait";
          else if (!isOutside(context)) context?.end();
          if (endSuspicion) setTimeout(endSuspicion, ABANDONED_MS).unref();
          // A caller may stop reading a stream, and the library also reports a normal end here.
          if (!hasSentStatus && !(hasSentHead && method.responseStream)) void joined?.abort();
          forward("onCancel")(value);
        },
      });
    },
    sendMessage(message, callback) {
      if (!method.responseStream) joined?.scope.work.seal();
      if (joined) sendMetadata();
      call.sendMessage(message, bound(context, callback));
    },
  };
}

/** Whether an earlier interceptor has started this call, so that a second start would be refused. */
function isJoinedAlready({ xid, callId }: Scope): boolean {
  const outer = currentScope();
  return outer?.callId !== undefined && onwardCallId(outer.callId) === callId && outer.xid === xid;
}

/** Marks the status if the transaction must roll back, and may replace it with ABORTED. */
async function finalStatus(joined: JoinedRequest, status: Status, sample: Metadata): Promise<Status> {
  const objection = await joined.finish(status.code, endingOf(status));
  if (!objection) return status;
  if (!objection.replacesResponse) return marked(status, sample);
  // Metadata is limited in size, and an error may quote a whole statement.
  const details = wellFormed(joined.refusalOf(objection).slice(0, 1000));
  return marked({ code: ABORTED, details }, sample);
}

function marked(status: Status, sample: Metadata): Status {
  const metadata = status.metadata?.clone() ?? emptyLike(sample);
  metadata.set(ROLLBACK_ONLY_HEADER, "1");
  return { ...status, metadata };
}

function endingOf({ code }: Status): Ending {
  if (code === OK) return "success";
  return FAILURES.has(code) ? "failure" : "error";
}

function emptyLike(sample: Metadata): Metadata {
  return new (sample.constructor as new () => Metadata)();
}

function headersOf(metadata: Metadata): Record<string, string[]> {
  return Object.fromEntries(
    [...TRANSACTION_HEADERS, CONTEXT_HEADER].map((name) => [name, metadata.get(name).map(String)]),
  );
}

/** The library's `encodeURI` throws for a lone surrogate. */
function wellFormed(text: string): string {
  return Buffer.from(text).toString();
}
