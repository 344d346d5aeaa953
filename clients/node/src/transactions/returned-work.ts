// Results of a transaction's function that stand for work which has yet to run.

import { IncomingMessage } from "node:http";
import { types } from "node:util";

import {
  boundToCaller,
  type Context,
  currentContext,
  inheritedScope,
  runIn,
} from "../context/current.js";
import { once, wrap } from "../context/hook.js";
import type { Scope } from "../context/scope.js";
import { newScope } from "../coordinator/new-scope.js";

type Members = Partial<Record<PropertyKey, unknown>>;
type Stream = Record<"_read" | "_transform" | "_flush" | "emit", unknown> & NodeJS.EventEmitter;

/** Throws if the result is work that the transaction would miss. */
export function refuseReturnedWork(name: string, result: unknown): void {
  const isGenerator = types.isGeneratorObject(result);
  if (!isGenerator && !isColdObservable(result)) return;
  const [kind, remedy] = isGenerator
    ? ["a generator", "iterate over it inside the function, and return the values"]
    : ["an Observable", "return lastValueFrom(observable) instead"];
  throw new TypeError(
    `transaction "${name}" returned ${kind}, whose work would run after it; ${remedy}`,
  );
}

/**
 * Lets the code of a returned readable stream read, but not write. That code gets a scope of its own,
 * so the transaction's late work and the stream's listeners run where they otherwise would.
 */
export function confineReturnedStream(scope: Scope, result: unknown): void {
  const isReadable = hasMethod(result, "_read") && hasMethod(result, "listenerCount");
  if (!isReadable || result instanceof IncomingMessage) return;
  const stream = result as Stream;
  const isDuplex = hasMethod(stream, "_write");
  // Otherwise, its consumer may feed it, and the steps are then the consumer's work.
  const hasSource = !isDuplex || stream.listenerCount("unpipe") > 0;
  const steps = isDuplex ? (["_transform", "_flush"] as const) : (["_read"] as const);
  once(stream, () => {
    const closed = readOnlyCopy(scope);
    let caller: Context;
    for (const name of steps.filter((step) => hasMethod(stream, step))) {
      wrap(stream, name, (_, args, step) => {
        if (!hasSource && inheritedScope() !== scope) return step(...args);
        if (currentContext() !== closed) caller = currentContext();
        // Only the last argument of a transform is its callback, since a chunk may be a function too.
        const given = [...args.slice(0, -1), ...boundToCaller(args.slice(-1))];
        return runIn(closed, () => step(...given));
      });
    }
    wrap(stream, "emit", (_, args, emit) =>
      currentContext() === closed ? runIn(caller, () => emit(...args)) : emit(...args),
    );
  });
}

function readOnlyCopy({ xid, deadline, calls }: Scope): Scope {
  const copy = newScope(xid, "transaction", deadline);
  copy.calls = calls;
  copy.late.forbidWrites();
  copy.work.close();
  copy.end();
  return copy;
}

/** A subject also has `next`, and a subscription to it starts nothing. */
function isColdObservable(result: unknown): boolean {
  const key = (Symbol as { observable?: symbol }).observable ?? "@@observable";
  const isObservable = hasMethod(result, key) || hasMethod(result, "@@observable");
  return isObservable && hasMethod(result, "subscribe") && !hasMethod(result, "next");
}

/** Asks with `in` first, because a proxy may invent any member, or throw for an unknown one. */
function hasMethod(value: unknown, name: PropertyKey): boolean {
  const members = Object(value) as Members;
  return name in members && typeof members[name] === "function";
}
