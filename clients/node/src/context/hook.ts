// In the global registry, so that a second copy of this package sees it too.
const HOOKED = Symbol.for("accede.hooked");

export function isHooked(target: unknown): boolean {
  return HOOKED in (Object(target) as object);
}

/** Runs `install` unless it has run for this object or for its prototype. */
export function once(target: object, install: () => void): void {
  if (isHooked(target)) return;
  install();
  Object.defineProperty(target, HOOKED, { value: true });
}

/** Replaces a method of an object or a prototype. `around` calls the original through `proceed`. */
export function wrap<Target extends object>(
  target: Target,
  name: keyof Target,
  around: (self: Target, args: unknown[], proceed: (...args: unknown[]) => unknown) => unknown,
): void {
  const original = target[name] as (this: Target, ...args: unknown[]) => unknown;
  Object.defineProperty(target, name, {
    configurable: true,
    writable: true,
    value(this: Target, ...args: unknown[]): unknown {
      return around(this, args, (...given) => original.apply(this, given));
    },
  });
}
