// A call of @grpc/grpc-js that is created only after a wait.

import { messageOf } from "../context/errors.js";

const DEADLINE_EXCEEDED = 4;
const UNAVAILABLE = 14;
const LONGEST_TIMER_MS = 2 ** 31 - 1;
const COMMANDS = ["start", "sendMessage", "sendMessageWithContext", "startRead", "halfClose"];

type Call = Partial<Record<string, (...args: unknown[]) => unknown>>;
type Start = [metadata: object, listener?: { onReceiveStatus?(status: object): void }];

/** The library's own call would lose a status, such as that of its deadline, before its start. */
export function delayedCall(
  wait: Promise<void>,
  create: () => object,
  deadline: Date | number = Infinity,
): object {
  const queued: [string, unknown[]][] = [];
  let call: Call | undefined;
  let isCanceled = false;
  const send = (name: string, ...args: unknown[]): unknown =>
    call ? call[name]?.(...args) : queued.push([name, args]);
  const cancelWithStatus = (code: number, details: string): void => {
    call?.cancelWithStatus?.(code, details);
    if (call || isCanceled) return;
    isCanceled = true;
    clearTimeout(timer);
    process.nextTick(() => {
      const [sent, listener] = (queued.find(([name]) => name === "start")?.[1] ?? []) as Start;
      const metadata = listener && (Reflect.construct(sent.constructor, []) as object);
      listener?.onReceiveStatus?.({ code, details, metadata });
    });
  };
  const leftMs = Math.min(Math.max(1, Number(deadline) - Date.now()), LONGEST_TIMER_MS);
  const timer = setTimeout(cancelWithStatus, leftMs, DEADLINE_EXCEEDED, "Deadline exceeded");
  void wait.then(() => {
    clearTimeout(timer);
    try {
      if (!isCanceled) call = create();
    } catch (error) {
      // The client has been closed meanwhile.
      cancelWithStatus(UNAVAILABLE, messageOf(error));
    }
    if (call) for (const [name, args] of queued) send(name, ...args);
  });
  return {
    ...Object.fromEntries(COMMANDS.map((name) => [name, send.bind(undefined, name)])),
    cancelWithStatus,
    getPeer: () => call?.getPeer?.() ?? "unknown",
    getAuthContext: () => call?.getAuthContext?.() ?? null,
  };
}
