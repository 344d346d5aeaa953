import type { DecisionSource } from "../context/coordinator-calls.js";
import { processState } from "../context/process-state.js";
import { Scope } from "../context/scope.js";
import { defaultCalls } from "./client.js";
import { poller } from "./poller.js";
import { isForgotten } from "./transport.js";

const decisions: DecisionSource = {
  defaultCalls,
  decision: poller.decision.bind(poller),
  isForgotten,
};

/** Creates a scope whose late work asks the coordinator for the decision. */
export function newScope(
  xid: string,
  origin: Scope["origin"],
  deadline?: number,
  callId?: string,
): Scope {
  processState.noteXid();
  return new Scope(decisions, xid, origin, deadline, callId);
}
