/** The coordinator does not parse much deeper. */
const MAX_DEPTH = 100;

/**
 * Returns the JSON of a value, or throws if decoding that would give another value. A property that
 * is `undefined` is left out, which reads the same.
 */
export function toJson(value: unknown, maxBytes: number = Infinity): string {
  check(value, "it", []);
  const json = JSON.stringify(value);
  const bytes = Buffer.byteLength(json);
  if (bytes <= maxBytes) return json;
  throw new Error(
    `its JSON has ${String(bytes)} bytes, over the limit ${String(maxBytes)}; ` +
      "store the data elsewhere and pass its id",
  );
}

/**
 * Like {@link toJson}, for comparisons: it takes dates and other instances that show their data,
 * and ignores the order of properties.
 */
export function toSortedJson(value: unknown): string {
  check(value, "it", [], true);
  return JSON.stringify(value, (_, part: unknown) =>
    isRecord(part)
      ? Object.fromEntries(Object.entries(part).sort(([a], [b]) => (a < b ? -1 : 1)))
      : part,
  );
}

export function toBase64(text: string): string {
  return Buffer.from(text).toString("base64");
}

export function fromBase64(field: unknown): string {
  return typeof field === "string" ? Buffer.from(field, "base64").toString() : "";
}

function check(
  given: unknown,
  path: string,
  ancestors: readonly unknown[],
  takesInstances = false,
): void {
  const value = takesInstances && !ancestors.includes(given) ? dataOf(given) : given;
  const problem = problemOf(value, ancestors);
  if (problem) {
    throw new Error(
      `${path} ${problem}, which does not survive JSON; convert it to strings, finite numbers, ` +
        "booleans, null, arrays and plain objects",
    );
  }
  if (typeof value !== "object" || value === null) return;
  const inner = [...ancestors, given];
  const prefix = ancestors.length === 0 ? "its field " : `${path}.`;
  const isArray = Array.isArray(value);
  for (const [name, part] of isArray ? value.entries() : Object.entries(value)) {
    check(name, `a name in ${path}`, []);
    if (isArray || part !== undefined) check(part, prefix + String(name), inner, takesInstances);
  }
}

/** What JSON shows of an instance. One that hides its data stays, as it would equal any other. */
function dataOf(value: unknown): unknown {
  if (isRawJson(value)) return { ...(value as object) };
  if (!isRecord(value) || isPlainObject(value)) return value;
  const { toJSON } = value as { toJSON?: unknown };
  if (typeof toJSON === "function") return (toJSON.call(value) as unknown) ?? value;
  const isBuiltIn = Object.prototype.toString.call(value) !== "[object Object]";
  const hasMethods = Reflect.ownKeys(Object.getPrototypeOf(value) as object).length > 1;
  return isBuiltIn || (hasMethods && Object.keys(value).length === 0) ? value : { ...value };
}

/** It looks like a plain object, but stands for a text such as a number of any precision. */
function isRawJson(value: unknown): boolean {
  return (JSON as JSON & { isRawJSON(value: unknown): boolean }).isRawJSON(value);
}

function isRecord(value: unknown): value is object {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function problemOf(value: unknown, ancestors: readonly unknown[]): string | undefined {
  if (value === null || typeof value === "boolean") return undefined;
  if (value === undefined) return "is undefined";
  if (typeof value === "number") return Number.isFinite(value) ? undefined : `is ${String(value)}`;
  if (typeof value === "string") return value.isWellFormed() ? undefined : "has a lone surrogate";
  if (typeof value !== "object") return `is a ${typeof value}`;
  if (ancestors.includes(value)) return "is a cycle";
  if (ancestors.length >= MAX_DEPTH) return `is nested over ${String(MAX_DEPTH)} levels deep`;
  if (isRawJson(value)) return "is a result of JSON.rawJSON";
  if (Array.isArray(value) || isPlainObject(value)) return undefined;
  const { constructor } = value as { constructor?: { name: string } };
  return `is an instance of ${constructor?.name ?? "a class"}`;
}

/** Also one of another realm, as under Jest. */
export function isPlainObject(value: unknown): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}
