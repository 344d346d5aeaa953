/** The base of this package's errors, except for those about arguments. */
export class AccedeError extends Error {}

/** No transaction was begun, and the work did not run. */
export class BeginError extends AccedeError {
  override readonly name = "BeginError";
}

const EXPLANATIONS: Partial<Record<string, string>> = {
  CODE_UNSPECIFIED: "the coordinator gave no reason",
  REQUESTED: "the application requested it",
  TIMED_OUT: "it timed out before a decision",
  BRANCH_UNFINISHED: "a branch or an action never reported its end",
  LEASE_ENDED: "the process that began it died or was disconnected",
  LOCAL_COMMIT_UNKNOWN: "a service could not determine whether its local commit succeeded",
  STEP_FAILED: "a saga step failed",
  BRANCH_FAILED: "a branch could be neither prepared nor committed",
  LOCK_LOST: "a named lock under which it began was released or lost",
};

/** The work succeeded, but the transaction was rolled back. None of its changes persist. */
export class RolledBackError extends AccedeError {
  override readonly name = "RolledBackError";
  /** The same as `code`. */
  readonly reason: string;

  constructor(
    readonly xid: string,
    /** The coordinator's code, such as `TIMED_OUT`. */
    readonly code: string,
    readonly detail: string,
    /** The cause was a deadlock or a serialization failure, so a new transaction may succeed. */
    readonly retryable = false,
  ) {
    const why = (EXPLANATIONS[code] ?? code) + (detail ? ` (${detail})` : "");
    super(`transaction ${xid} was rolled back: ${why}`);
    this.reason = code;
  }
}

/** The transaction may have committed. Do not repeat its work before `outcome(xid)` has told. */
export class OutcomeUnknownError extends AccedeError {
  override readonly name = "OutcomeUnknownError";

  constructor(
    readonly xid: string,
    cause: unknown,
  ) {
    super(
      `the outcome of transaction ${xid} is unknown: ${messageOf(cause)}. It may have committed; ` +
        `call outcome(xid) or run \`accede tx why ${xid}\` before you repeat its work`,
      { cause },
    );
  }
}

/** A message was neither published nor recorded, because of its content or its transaction. */
export class MessageError extends AccedeError {
  override readonly name = "MessageError";
}

/** An action or a saga did not run or did not count, and its transaction cannot commit. */
export class ActionError extends AccedeError {
  override readonly name = "ActionError";
}

/**
 * For a handler to throw when no retry can help. A saga step must have done nothing. A confirm or a
 * cancel becomes stuck, and waits for an operator.
 */
export class RefusedError extends AccedeError {
  override readonly name = "RefusedError";
}

/** Another transaction has the same idempotency key, and has not ended. Retry later. */
export class InProgressError extends AccedeError {
  override readonly name = "InProgressError";
}

/** The idempotency key was used with another request. */
export class KeyReusedError extends AccedeError {
  override readonly name = "KeyReusedError";
}

/** Others held the named lock for the whole wait, and the work did not run. */
export class LockTimeoutError extends AccedeError {
  override readonly name = "LockTimeoutError";
}

/** The named lock was lost before its work ended. */
export class LockLostError extends AccedeError {
  override readonly name = "LockLostError";
}

/** A request is not provably from the coordinator, or is not a message. */
export class VerificationError extends AccedeError {
  override readonly name = "VerificationError";
  /** The HTTP status to respond with. Express uses it by itself. */
  readonly status = 401;
}

/** Describes anything that can be thrown. */
export function messageOf(error: unknown): string {
  // Node reports a failed connection to a host with several addresses without a message.
  if (error instanceof AggregateError && !error.message) {
    return error.errors.map(messageOf).join(", ");
  }
  try {
    return String(error instanceof Error ? error.message || error.name : error);
  } catch {
    return "an error that has no text";
  }
}

/** Reports a problem that has no caller to be thrown to. */
export function warn(message: string): void {
  process.emitWarning(message, "AccedeWarning");
}

const warnedTopics = new Set<string>();

/** Like {@link warn}, for a problem that every request would report again. */
export function warnOnce(topic: string, message: string): void {
  if (!warnedTopics.has(topic)) warn(message);
  warnedTopics.add(topic);
}
