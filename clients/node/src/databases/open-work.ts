// What each open local transaction has done, who has used it, and which commit hooks wait for it.

import { AsyncLocalStorage } from "node:async_hooks";

import { currentContext, inheritedScope } from "../context/current.js";
import { warn } from "../context/errors.js";
import { wrap } from "../context/hook.js";
import { mayWrite, nameOfWrite, savepointCommandOf } from "./sql-text.js";

const WRITE_TAG = /^(INSERT|UPDATE|DELETE|MERGE)/;

interface Registry {
  /** The open local transactions that each context has used. */
  readonly used: WeakMap<object, Set<OpenWork>>;
  /** The calls such as `knex.transaction(callback)` around the running task, outermost first. */
  readonly blocks: AsyncLocalStorage<object[]>;
}

// In the global registry, so that a second copy of this package sees it too.
const REGISTRY = Symbol.for("accede.openWork");
const shared = globalThis as { [REGISTRY]?: Registry };
const registry = (shared[REGISTRY] ??= { used: new WeakMap(), blocks: new AsyncLocalStorage() });

/** Who has sent a statement. */
export interface Sender {
  /** Its scope or other context. All code without a context shares one. */
  readonly context: object;
  readonly block: object | undefined;
}

/** A commit hook that follows a local transaction. */
export interface LocalHook {
  readonly onCommit?: () => Promise<void>;
  readonly onDrop?: () => void;
}

/** What a rollback to a savepoint restores. */
interface Savepoint {
  readonly hooks: number;
  readonly hasWritten: boolean;
}

/** One local transaction, as far as its statements and their results show. */
export class OpenWork {
  /** Whether it has certainly written. */
  hasWritten = false;
  /** Also true after a call of a function. */
  mayHaveWritten = false;
  #hasFailed = false;
  #isJustAnswered = false;
  readonly #users = new Set<object>();
  readonly #hooks: LocalHook[] = [];
  readonly #savepoints = new Map<string, Savepoint>();

  constructor(
    readonly opener: Sender,
    /** Asks the database, which also knows what functions have done. */
    readonly askHasWritten: () => Promise<boolean>,
  ) {}

  get savepoint(): Savepoint {
    return { hooks: this.#hooks.length, hasWritten: this.hasWritten };
  }

  /**
   * Whether it is the running task's rather than a sibling's. Without a library's callback around
   * the task, the only sign is that a result has just woken it, after a possible write.
   */
  get enclosesTask(): boolean {
    const { block } = this.opener;
    return block ? registry.blocks.getStore()?.includes(block) === true : this.#isJustAnswered;
  }

  /** Whether it is the running task's, has written, and can still commit. */
  get takesHooks(): boolean {
    return this.enclosesTask && this.hasWritten && !this.#hasFailed;
  }

  addHook(hook: LocalHook): void {
    this.#hooks.push(hook);
  }

  /** Takes the result of a statement that has left the transaction open. */
  follow({ context }: Sender, text: string, error: unknown, command = ""): void {
    this.#users.add(context);
    registry.used.getOrInsertComputed(context, () => new Set()).add(this);
    this.#hasFailed = Boolean(error);
    if (error) return;
    this.mayHaveWritten ||= mayWrite(text);
    this.hasWritten ||= WRITE_TAG.test(command) || nameOfWrite(text) !== undefined;
    this.#followSavepoints(text);
    if (!(this.hasWritten || this.mayHaveWritten) || this.opener.block) return;
    this.#isJustAnswered = true;
    // After all promises that this result settles.
    queueMicrotask(() => {
      process.nextTick(() => (this.#isJustAnswered = false));
    });
  }

  /** Without a savepoint, it takes everything back. */
  rollBack({ hooks, hasWritten }: Savepoint = { hooks: 0, hasWritten: false }): void {
    this.hasWritten = hasWritten;
    for (const hook of this.#hooks.splice(hooks)) {
      hook.onDrop?.();
      warn("a commit hook is dropped, because its local transaction or savepoint has rolled back");
    }
  }

  end(mayHaveCommitted: boolean): void {
    for (const context of this.#users) registry.used.get(context)?.delete(this);
    if (!mayHaveCommitted) this.rollBack();
    // Not at once, because the driver is in the middle of a result.
    let previous = Promise.resolve();
    for (const { onCommit } of this.#hooks.splice(0)) previous = previous.then(onCommit);
  }

  /** A release changes nothing, since the enclosing savepoint counts the same hooks. */
  #followSavepoints(text: string): void {
    const command = savepointCommandOf(text);
    if (!command) return;
    const known = this.#savepoints.get(command.name);
    if (!command.isRollback) this.#savepoints.set(command.name, this.savepoint);
    else if (known) this.rollBack(known);
  }
}

export function currentSender(): Sender {
  const context = inheritedScope() ?? currentContext() ?? registry;
  return { context, block: registry.blocks.getStore()?.at(-1) };
}

/** The open local transactions that a context has used. */
export function openWorkOf(context: object): OpenWork[] {
  return [...(registry.used.get(context) ?? [])];
}

/** Hooks a library's method that runs a callback in a local transaction, to tell its tasks apart. */
export function markBlocks<Target extends object>(target: Target, method: keyof Target): void {
  const { blocks } = registry;
  wrap(target, method, (_, args, run) => {
    if (!args.some((arg) => typeof arg === "function")) return run(...args);
    return blocks.run([...(blocks.getStore() ?? []), {}], run, ...args);
  });
}
