// Recognizes a database's errors, however an ORM has wrapped them, and remembers where they arose.

import type { Scope } from "./scope.js";

/** A serialization failure, a deadlock, Prisma's code for both, and the number it has from MySQL. */
const CONFLICTS = new Set<unknown>(["40001", "40P01", "P2034", "1213"]);
const CODES = ["code", "sqlState", "originalCode"];
/** Where JavaScript, Sequelize, TypeORM and Prisma keep the error that they wrap. */
const CAUSES = ["cause", "errors", "original", "driverError", "meta", "driverAdapterError"];

type Failure = Partial<Record<string, unknown>>;

/** For a driver's error, when the local transaction in which it occurred began. */
const beginnings = new WeakMap<object, number>();
/** The errors of calls of which a part may have committed, and the scope of each call. */
const partialBatches = new WeakMap<object, Scope | undefined>();

export function noteFailure(error: unknown, transactionBeganAt: number | undefined): void {
  if (isObject(error) && transactionBeganAt !== undefined)
    beginnings.set(error, transactionBeganAt);
}

export function notePartialBatch(error: unknown, scope: Scope | undefined): void {
  if (isObject(error)) partialBatches.set(error, scope);
}

export function leavesPartialBatch(error: unknown): boolean {
  return chainOf(error).some(
    (link) => partialBatches.has(link) && !partialBatches.get(link)?.isUndone,
  );
}

export function isConflict(error: unknown): boolean {
  return hasCode(error, CONFLICTS);
}

export function hasCode(error: unknown, codes: ReadonlySet<unknown>): boolean {
  return chainOf(error).some((link) => CODES.some((name) => codes.has(link[name])));
}

/** Whether repeating would leave out what a local transaction did before `startedAt`. */
export function failedInEnclosing(error: unknown, startedAt: number): boolean {
  return chainOf(error).some((link) => (beginnings.get(link) ?? Infinity) < startedAt);
}

/** The error and all that it wraps. */
export function chainOf(error: unknown): Failure[] {
  const chain = new Set([error].filter(isObject));
  for (const link of chain) {
    for (const cause of CAUSES.flatMap((name) => link[name]).filter(isObject)) chain.add(cause);
  }
  return [...chain];
}

function isObject(value: unknown): value is Failure {
  return typeof value === "object" && value !== null;
}
