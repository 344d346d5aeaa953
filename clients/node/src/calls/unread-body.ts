// A called service releases a long response before its end, and can then report a failure only by
// breaking it off. A short one needs no reading.

import { setTimeout as sleep } from "node:timers/promises";

import { type HeaderReader, isEventStream, MAX_BUFFERED_BYTES } from "./headers.js";

/** A short body has been sent with its head, so this only allows for the network. */
const ARRIVAL_MS = 5000;

export interface Body {
  readonly stream: unknown;
  /** Whether the application has begun to read it. */
  isRead(): boolean;
  /** Returns a second stream of an unread body. */
  copy?(): ReadableStream<Uint8Array> | null;
}

/** For a body that was not read to its end: whether the called service may still be producing it. */
export async function isStillStreaming(body: Body, header: HeaderReader): Promise<boolean> {
  const length = Number(header("content-length") ?? NaN);
  if (length <= MAX_BUFFERED_BYTES || (body.stream as { complete?: boolean }).complete)
    return false;
  if (length > MAX_BUFFERED_BYTES || body.isRead() || isEventStream(header("content-type")))
    return true;
  // Only reading can tell.
  return !(await isShort(body).catch(() => false));
}

async function isShort(body: Body): Promise<boolean> {
  const reader = body.copy?.()?.getReader();
  if (!reader) return false;
  const late = sleep(ARRIVAL_MS, undefined, { ref: false });
  for (let bytes = 0; bytes <= MAX_BUFFERED_BYTES; ) {
    const chunk = await Promise.race([reader.read(), late]);
    if (chunk?.done) return true;
    bytes += chunk?.value.length ?? Infinity;
  }
  reader.cancel().catch(() => undefined);
  return false;
}
