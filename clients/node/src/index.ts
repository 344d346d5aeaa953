export { currentXid, withoutXid, withXid } from "./context.js";
export {
  Coordinator,
  type Outcome,
  outcome,
  transaction,
  type TransactionOptions,
} from "./coordinator.js";
export {
  AccedeError,
  BeginError,
  MessageError,
  OutcomeUnknownError,
  RolledBackError,
  VerificationError,
} from "./errors.js";
export type { LocalTransaction } from "./local-transaction.js";
export { publish, type PublishOptions, receive, record } from "./messages.js";
export { instrumentFetch, xidHeaders } from "./outgoing.js";
export { middleware, type Middleware, type MiddlewareOptions } from "./middleware.js";
export { instrumentPg } from "./pg.js";
export { instrumentPrisma } from "./prisma.js";
export type { CoordinatorOptions } from "./settings.js";
export { instrumentTypeOrm } from "./typeorm.js";
export { type Message, type SignedRequest, Verifier } from "./verifier.js";
