export const UNDO_WAIT_MS = 5000;

export const Outcome = {
  ACTIVE: "active",
  COMMITTED: "committed",
  ROLLED_BACK: "rolled-back",
} as const;
export type Outcome = (typeof Outcome)[keyof typeof Outcome];

/** What the coordinator says of a transaction. */
export interface State {
  readonly xid: string;
  readonly outcome: Outcome;
  /** Goes on changing after the decision, while the branches finish. */
  readonly status: unknown;
  /** It has committed, but a held session's rows are not visible yet. */
  readonly isHidden: boolean;
  /** It was rolled back for a deadlock or a serialization failure. */
  readonly isRetryable: boolean;
  readonly reason: { readonly code?: string; readonly detail?: string };
}
