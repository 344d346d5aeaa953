import { channel } from "node:diagnostics_channel";

// In the global registry, so that a second copy of this package sees them too.
const HOOKED = Symbol.for("accede.hooked");
const SUBSCRIBER: unique symbol = Symbol.for("accede.subscriber");

type Subscriber = (message: unknown) => void;

export function isHooked(target: unknown): boolean {
  return HOOKED in (Object(target) as object);
}

/** Runs `install` unless it has run for this object or for its prototype. */
export function once(target: object, install: () => void): void {
  if (isHooked(target)) return;
  install();
  Object.defineProperty(target, HOOKED, { value: true });
}

/** Subscribes to a diagnostics channel, in place of an earlier copy of this package. */
export function listen(name: string, subscriber: (message: never) => void): void {
  const events: ReturnType<typeof channel> & { [SUBSCRIBER]?: Subscriber } = channel(name);
  events.subscribe(subscriber as Subscriber);
  // Jest loads this again for each file, and a subscriber would keep its realm in memory.
  if (events[SUBSCRIBER]) events.unsubscribe(events[SUBSCRIBER]);
  events[SUBSCRIBER] = subscriber as Subscriber;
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
