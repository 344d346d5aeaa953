// A proxy that is dead or cut off cannot report a lost write, so only this package can know of it.

import { messageOf } from "../context/errors.js";
import type { Scope } from "../context/scope.js";
import { kindOf, mayWrite } from "./sql-text.js";

/** SQLSTATEs, and the codes of postgres.js and of sockets. 08P01 may only be a wrong parameter. */
const BROKEN_CODE = /^(08[0S]|57P0|CONNECT(ION)?_|ECONN|EPIPE|ETIMEDOUT)/;
/** The errors of pg have no code. */
const BROKEN_CLIENT = /^Connection terminated|is not queryable$/;
/** This SQLSTATE also stands for rollbacks that the coordinator knows of, so the message decides. */
const ROLLED_BACK = "40000";
const CUT_OFF = /proxy is stopping|refused \((Unreachable|ShuttingDown|UnknownOutcome)\)/;

export function isBroken(error: unknown): boolean {
  const { code, sqlState = code, fatal } = Object(error) as Partial<Record<string, unknown>>;
  if (fatal === true || BROKEN_CODE.test(String(sqlState))) return true;
  return (sqlState === ROLLED_BACK ? CUT_OFF : BROKEN_CLIENT).test(messageOf(error));
}

/** For a statement whose connection has broken. */
export function noteBrokenStatement(scope: Scope, text: string, isSent: boolean, why: string): void {
  if (isSent && (mayWrite(text) || kindOf(text) === "commit")) noteBrokenWrite(scope, why);
  else if (mayWrite(text)) {
    scope.conflict =
      `a write could not be sent (${why}) and was not repeated, so its work is missing; repeat ` +
      "it on a new connection, or let the error through";
  }
}

export function noteBrokenWrite(scope: Scope, why: string): void {
  // The proxy refuses the writes of a finished scope, so none is missing.
  if (scope.isFinished) return;
  const reason =
    `a connection to the proxy failed before its writes were known to have committed (${why}); ` +
    "repeat the whole global transaction";
  if (scope.work.isSealed) scope.failLate(reason);
  else scope.markRollbackOnly(reason);
}
