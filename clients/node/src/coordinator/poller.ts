import type { Calls } from "../context/coordinator-calls.js";
import { runIn } from "../context/current.js";
import { messageOf, warn } from "../context/errors.js";
import { Outcome, type State } from "../context/outcome.js";
import { isForgotten, Refused } from "./transport.js";

const FIRST_PAUSE_MS = 10;
const LONGEST_PAUSE_MS = 1000;
const CALL_MS = 3000;
const CALLS_AT_ONCE = 32;
const AFTER_DEADLINE_MS = 10 * 60 * 1000;
const WITHOUT_DEADLINE_MS = 24 * 60 * 60 * 1000;
/** How long a new question keeps the process from exiting. */
const KEEP_ALIVE_MS = 2000;
const SILENT = "the coordinator does not answer; check ACCEDE_COORDINATOR in this service";

interface Listener {
  readonly resolve: (state: State) => void;
  readonly reject: (error: Error) => void;
  /** Ends the wait of a task if the coordinator stays silent. Hooks have none. */
  silence?: NodeJS.Timeout;
}

interface Question {
  readonly xid: string;
  readonly calls: Calls;
  readonly giveUpAt: number;
  readonly listeners: Set<Listener>;
  pause: number;
  dueAt: number;
}

/** Asks the coordinator for the decisions of transactions, a bounded number at a time. */
class Poller {
  readonly #questions = new Map<string, Question>();
  #timer: NodeJS.Timeout | undefined;
  /** When the timer fires. */
  #dueAt = Infinity;
  #isAsking = false;
  #keepAliveUntil = 0;
  #hasWarned = false;

  /**
   * Waits also until a commit's rows are visible. Rejects if the coordinator does not know the XID,
   * or long after the deadline. With `silenceMs`, also after any refusal or so long a silence.
   */
  decision(
    xid: string,
    deadline: number | undefined,
    calls: Calls,
    silenceMs?: number,
  ): Promise<State> {
    const now = performance.now();
    const giveUpAt =
      deadline === undefined ? now + WITHOUT_DEADLINE_MS : deadline + AFTER_DEADLINE_MS;
    const [pause, listeners] = [FIRST_PAUSE_MS, new Set<Listener>()];
    const fresh = { xid, calls, giveUpAt, listeners, pause, dueAt: now + pause };
    const question = this.#questions.get(xid) ?? fresh;
    this.#questions.set(xid, question);
    this.#keepAliveUntil = now + KEEP_ALIVE_MS;
    // Restarting the timer for each new question could put it off for as long as they come.
    if (question.dueAt < this.#dueAt) this.#schedule();
    return new Promise((resolve, reject) => {
      const leave = (): void => {
        clearTimeout(listener.silence);
        question.listeners.delete(listener);
        if (question.listeners.size === 0) this.#questions.delete(xid);
      };
      const listener: Listener = {
        resolve: (state) => {
          leave();
          resolve(state);
        },
        reject: (error) => {
          leave();
          reject(error);
        },
      };
      if (silenceMs) listener.silence = setTimeout(listener.reject, silenceMs, new Error(SILENT));
      question.listeners.add(listener);
    });
  }

  #schedule(): void {
    if (this.#isAsking || this.#questions.size === 0) return;
    let dueAt = Infinity;
    for (const question of this.#questions.values()) dueAt = Math.min(dueAt, question.dueAt);
    const now = performance.now();
    this.#dueAt = dueAt;
    clearTimeout(this.#timer);
    this.#timer = runIn(undefined, () =>
      setTimeout(() => void this.#askDue(), Math.max(1, dueAt - now)),
    );
    if (now > this.#keepAliveUntil) this.#timer.unref();
  }

  async #askDue(): Promise<void> {
    this.#isAsking = true;
    this.#dueAt = Infinity;
    const now = performance.now();
    const due = [...this.#questions.values()].filter(({ dueAt }) => dueAt <= now);
    const oldest = due.sort((a, b) => a.dueAt - b.dueAt).slice(0, CALLS_AT_ONCE);
    await Promise.all(oldest.map((question) => this.#ask(question)));
    this.#isAsking = false;
    this.#schedule();
  }

  async #ask(question: Question): Promise<void> {
    const { xid, calls, listeners } = question;
    try {
      const state = await calls.state(xid, { forMs: CALL_MS });
      this.#hasWarned = false;
      for (const listener of listeners) {
        if (state.outcome === Outcome.ACTIVE || state.isHidden) listener.silence?.refresh();
        else listener.resolve(state);
      }
    } catch (error) {
      for (const listener of listeners) {
        const isFinal = listener.silence ? error instanceof Refused : isForgotten(error);
        if (isFinal) listener.reject(error as Refused);
        else if (!listener.silence) this.#warnOnce(xid, error);
      }
    }
    if (performance.now() > question.giveUpAt) {
      const error = new Error("it was not seen to end, long after its deadline");
      for (const listener of listeners) listener.reject(error);
    }
    question.pause = Math.min(2 * question.pause, LONGEST_PAUSE_MS);
    question.dueAt = performance.now() + question.pause;
  }

  #warnOnce(xid: string, error: unknown): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    warn(
      `the hooks of transaction ${xid} keep waiting, because the coordinator cannot be asked ` +
        `for its outcome; check ACCEDE_COORDINATOR in this service: ${messageOf(error)}`,
    );
  }
}

export const poller: Pick<Poller, "decision"> = new Poller();
