export { currentXid, withoutXid, withXid } from "./context.js";
export {
  Coordinator,
  type Outcome,
  outcome,
  transaction,
  type TransactionOptions,
} from "./coordinator.js";
export { AccedeError, BeginError, OutcomeUnknownError, RolledBackError } from "./errors.js";
export { instrumentFetch, xidHeaders } from "./outgoing.js";
export { middleware, type Middleware, type MiddlewareOptions } from "./middleware.js";
export { instrumentPg } from "./pg.js";
export { instrumentPrisma } from "./prisma.js";
export type { CoordinatorOptions } from "./settings.js";
export { instrumentTypeOrm } from "./typeorm.js";
