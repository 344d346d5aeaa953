// Whether code without a context may have lost an XID. It cannot in a process that has had none.
//
// Each thread has its own counters, in shared memory. A worker also reads those of its ancestors,
// whose work it shares, but not those of its siblings.

import {
  BroadcastChannel,
  getEnvironmentData,
  isMainThread,
  type MessagePort,
  receiveMessageOnPort,
  setEnvironmentData,
  threadId,
} from "node:worker_threads";

import { warn } from "./errors.js";

/** The indexes of the counters. */
const [HAD_XID, SUSPECT_REQUESTS, SERVES, WARNED] = [0, 1, 2, 3];
const MAIN_THREAD = 0;
/** Of the environment data and of the channel. */
const NAME = "accede.threads";
/** A test runner's main thread never loads this package, and so never answers. */
const ANSWER_MS = 250;
const POLL_MS = 5;

class ProcessState {
  readonly #own = new Int32Array(new SharedArrayBuffer(16));
  /** The counters of this thread and its ancestors, by thread id. */
  readonly #lineage = new Map(getEnvironmentData(NAME) as Map<number, Int32Array> | undefined);
  #channel: BroadcastChannel | undefined;
  #answerDueAt = 0;

  constructor() {
    // Jest loads this again for each file, in a new realm that shares no work with the last one.
    this.#lineage.set(threadId, this.#own);
    setEnvironmentData(NAME, this.#lineage);
    if (!this.#lineage.has(MAIN_THREAD)) this.#askMainThread();
  }

  get mayHaveLostXid(): boolean {
    if (!this.#any(HAD_XID)) this.#awaitMainThread();
    return this.#any(HAD_XID) || this.#any(SUSPECT_REQUESTS);
  }

  /** Precedes any code under an XID. */
  noteXid(): void {
    Atomics.store(this.#own, HAD_XID, 1);
    this.#answerWorkers();
  }

  /** For a request that belongs to a transaction without being in it. Returns what ends that. */
  noteSuspectRequest(): () => void {
    Atomics.add(this.#own, SUSPECT_REQUESTS, 1);
    this.#answerWorkers();
    let hasEnded = false;
    return () => {
      if (!hasEnded) Atomics.sub(this.#own, SUSPECT_REQUESTS, 1);
      hasEnded = true;
    };
  }

  noteServing(): void {
    Atomics.store(this.#own, SERVES, 1);
  }

  /** Whether a write without a context would be the first since the process began to serve. */
  get owesWarning(): boolean {
    return this.#any(SERVES) && !this.#any(WARNED);
  }

  warnOfUnmarkedWrite(write: string): void {
    for (const counters of this.#lineage.values()) Atomics.store(counters, WARNED, 1);
    warn(
      `a write (${write}) has no XID and no mark, and will be refused once this process has taken ` +
        "part in a global transaction; run timers, queue workers and socket handlers inside job",
    );
  }

  #any(counter: number): boolean {
    for (const counters of this.#lineage.values())
      if (Atomics.load(counters, counter) > 0) return true;
    return false;
  }

  /** For a worker that was started before the main thread loaded this package. */
  #askMainThread(): void {
    this.#answerDueAt = performance.now() + ANSWER_MS;
    this.#listen(this.#takeAnswer.bind(this)).postMessage("ask");
  }

  #takeAnswer(message: unknown): void {
    if (message === "ask") return;
    this.#lineage.set(MAIN_THREAD, message as Int32Array);
    this.#channel?.close();
  }

  /** Not through the event loop, which may deliver a task of the main thread before its answer. */
  #awaitMainThread(): void {
    while (!this.#lineage.has(MAIN_THREAD)) {
      const received = receiveMessageOnPort(this.#channel as unknown as MessagePort);
      if (received) this.#takeAnswer(received.message);
      else if (performance.now() >= this.#answerDueAt) return;
      else Atomics.wait(this.#own, HAD_XID, 0, POLL_MS);
    }
  }

  /** Tells the workers that have asked already, and those that will. */
  #answerWorkers(): void {
    if (!isMainThread || this.#channel) return;
    const channel = this.#listen((message) => {
      if (message === "ask") channel.postMessage(this.#own);
      // Jest's next file has taken over, and the channel would keep this realm in memory.
      else channel.close();
    });
    channel.postMessage(this.#own);
  }

  #listen(receive: (message: unknown) => void): BroadcastChannel {
    this.#channel = new BroadcastChannel(NAME);
    this.#channel.onmessage = (event) => {
      receive((event as { data: unknown }).data);
    };
    return this.#channel.unref();
  }
}

// In the global registry, so that a second copy of this package shares it.
const STATE = Symbol.for("accede.process");
const shared = globalThis as { [STATE]?: ProcessState };
export const processState: ProcessState = (shared[STATE] ??= new ProcessState());
