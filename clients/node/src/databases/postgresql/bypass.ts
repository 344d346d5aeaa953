// A hooked connection to PostgreSQL itself, where a write under an XID would be permanent. Only
// a read-only server gets statements, and it is made to refuse any write among them, because no
// reader of SQL can see into a function or a view.

import { messageOf } from "../../context/errors.js";
import { BYPASS } from "../bypass-message.js";
import { mentionsWrite, type PostgresKind } from "../sql-text.js";

/** Unlike `SHOW accede.state`, this does not fail without the proxy. */
export const STATE = "SELECT current_setting('accede.state', true)";
const SERVER =
  "SELECT CASE WHEN pg_is_in_recovery() THEN 'standby' " +
  "WHEN current_setting('default_transaction_read_only')::bool THEN 'read-only' ELSE 'primary' END";
/** The driver cannot always tell, as while an earlier BEGIN is on its way. */
const IS_IN_TRANSACTION = "SELECT (now() <> statement_timestamp())::text";
const READ_ONLY_VIOLATION = "25006";
const UNSUPPORTED = "0A000";

/** Runs a statement of this package, and resolves to its first value, or else to an empty text. */
export type Ask = (sql: string) => Promise<string>;
export type Peer = "proxy" | "primary" | "read-only" | "standby";

/** The way to the database, which connections share if their pool does not tell them apart. */
export interface Route {
  readonly address: string;
  peer?: Peer;
  /** Whether a server has said that it is no standby, as after a promotion or a failover. */
  hasLedToPrimary?: boolean;
  /** Whether the proxy has `--reads wait`. Unset if the login was missed. */
  readsCanWait?: boolean;
  /** Whether the login sets `accede.xid`, to `required` or `local`. */
  hasOwnDefault?: boolean;
  /** Whether a pooler is in front of the proxy. */
  isPooled?: boolean;
}

/** Makes one statement read-only, and leaves nothing behind in the session. */
export interface Guard {
  readonly before: string;
  readonly after: string;
  readonly isTransaction: boolean;
}

const TRANSACTION: Guard = { before: "BEGIN READ ONLY", after: "COMMIT", isTransaction: true };
const SAVEPOINT: Guard = {
  before: "SAVEPOINT accede_read; SET LOCAL transaction_read_only = on",
  after: "RELEASE accede_read",
  isTransaction: false,
};

export async function askPeer(ask: Ask): Promise<Peer> {
  return (await ask(STATE)) ? "proxy" : ((await ask(SERVER)) as Peer);
}

/** A standby reports its promotion only with its next result, so a visible write is guarded there. */
export function needsGuard({ peer, hasLedToPrimary = false }: Route, text: unknown): boolean {
  return peer === "standby" ? hasLedToPrimary || mentionsWrite(text) : peer !== "proxy";
}

/** Throws if the statement must not run at all. */
export async function chooseGuard(
  ask: Ask,
  { peer }: Route,
  kind: PostgresKind | undefined,
): Promise<Guard> {
  // The session may have been made read-only since the first question.
  if (kind === "escape" || (peer === "primary" && (await ask(SERVER)) === "primary")) {
    // Like an error of the server, so that each library reports it as one.
    throw Object.assign(new Error(`accede: ${BYPASS}`), { code: UNSUPPORTED, severity: "ERROR" });
  }
  return (await ask(IS_IN_TRANSACTION)) === "false" ? TRANSACTION : SAVEPOINT;
}

/** Adds the true reason to a guard's error. In place, because the driver is about to pass it on. */
export function explainRefusal(error: unknown): void {
  const failure = Object(error) as { code?: unknown; stack?: string };
  if (failure.code !== READ_ONLY_VIOLATION) return;
  const message = `accede: ${BYPASS} (${messageOf(error)})`;
  const stack = failure.stack?.replace(messageOf(error), message);
  // postgres.js 3 leaves the property read-only.
  Reflect.defineProperty(failure, "stack", { value: stack, writable: true });
  Object.assign(failure, { code: UNSUPPORTED, message });
}
