// Results of a transaction's function that stand for work which has yet to run.

import { ReadStream } from "node:fs";
import { IncomingMessage } from "node:http";
import { types } from "node:util";

import { checkedRefusal } from "../context/checks.js";
import { bound, type Context, currentContext, inheritedScope, runIn } from "../context/current.js";
import { wrap } from "../context/hook.js";
import type { Scope } from "../context/scope.js";

type Members = Partial<Record<PropertyKey, unknown>>;
type Method = (...args: unknown[]) => unknown;

/** The methods through which a consumer makes an iterator or a stream run its code. */
const STEPS = ["next", "return", "throw", "_read", "_write", "_writev", "_final", "_destroy"];
/** The methods that return an object with such steps. */
const OPENERS = [Symbol.asyncIterator, "getReader"];
const COLLECTION_ITERATOR = /^\[object (Array|Map|Set|String) Iterator\]$/;

/**
 * Throws if the result is work that the transaction would miss. The work of an inner transaction
 * may still run in the outer one, and a generator may only read, so those need the checks.
 */
export function refuseReturnedWork(name: string, work: unknown, result: unknown, isInner: boolean): void {
  const isGenerator = types.isGeneratorObject(result);
  if (!isGenerator && !isColdObservable(result)) return;
  const [kind, remedy] = isGenerator
    ? ["a generator", "iterate over it inside the function, and return the values"]
    : ["an Observable", "return lastValueFrom(observable) instead"];
  const problem = `transaction "${name}" returned ${kind}, whose work would run after it; ${remedy}`;
  const isCertain = !isInner && (!isGenerator || types.isGeneratorFunction(work));
  const refusal = isCertain ? problem : checkedRefusal("returned work", problem);
  if (refusal) throw new TypeError(refusal);
}

/**
 * Lets a lazy result read after the commit, but not write. Its writes cannot be told from the
 * scope's other late work, which therefore cannot write either.
 */
export function confineLazyResult(scope: Scope, result: unknown): void {
  if (!isLazy(result)) return;
  scope.late.forbidWrites();
  bindSteps(scope, result as Members);
}

/** A generator runs in the context of its consumer, which may be an ordinary request. */
function bindSteps(scope: Scope, lazy: Members): void {
  const replace = (name: PropertyKey, create: (method: Method) => Method): void => {
    if (!hasMethod(lazy, name)) return;
    const value = bound(scope, create(lazy[name] as Method));
    Reflect.defineProperty(lazy, name, { value, configurable: true, writable: true });
  };
  const isReadable = hasMethod(lazy, "_read") && hasMethod(lazy, "emit");
  if (isReadable) emitToConsumer(scope, lazy as Record<"read" | "emit", Method>);
  for (const name of isReadable ? STEPS : [...STEPS, "read"]) replace(name, (step) => step);
  for (const name of OPENERS) {
    replace(name, (open) => (...args) => {
      const reader = open.apply(lazy, args);
      if (reader !== lazy) bindSteps(scope, Object(reader) as Members);
      return reader;
    });
  }
}

/** The listeners and the destinations of a stream are its consumer's code, which may write. */
function emitToConsumer(scope: Scope, stream: Record<"read" | "emit", Method>): void {
  let consumer: Context = scope;
  wrap(stream, "read", (_, args, read) => {
    if (inheritedScope() !== scope) consumer = currentContext();
    return read(...args);
  });
  // Only the stream's source listens for "drain".
  wrap(stream, "emit", (_, args, emit) =>
    runIn(args[0] === "drain" ? scope : consumer, () => emit(...args)),
  );
}

/** A subject also has `next`, and a subscription to it starts nothing. */
function isColdObservable(result: unknown): boolean {
  const key = (Symbol as { observable?: symbol }).observable ?? "@@observable";
  const isObservable = hasMethod(result, key) || hasMethod(result, "@@observable");
  return isObservable && hasMethod(result, "subscribe") && !hasMethod(result, "next");
}

function isLazy(result: unknown): boolean {
  if (result instanceof ReadStream || result instanceof IncomingMessage) return false;
  // A server's response, which a handler often returns, has neither method.
  if (hasMethod(result, Symbol.asyncIterator) || hasMethod(result, "_write")) return true;
  if (typeof result === "function") return true;
  const isIterator = hasMethod(result, Symbol.iterator) && hasMethod(result, "next");
  return isIterator && !COLLECTION_ITERATOR.test(Object.prototype.toString.call(result));
}

/** Asks with `in` first, because a proxy may invent any member, or throw for an unknown one. */
function hasMethod(value: unknown, name: PropertyKey): boolean {
  const members = Object(value) as Members;
  return name in members && typeof members[name] === "function";
}
