import "./calls/plain-calls.js";
import "./calls/status.js";
import "./context/web-locks.js";

export { type Action, Actions, type ActionsOptions } from "./actions.js";
export type { ActionHandlers, Call } from "./actions/definition.js";
export { publish, type PublishOptions, receive, record } from "./actions/messages.js";
export {
  remoteStep,
  type SagaOptions,
  type SagaResults,
  type SagaStep,
  type StepOptions,
} from "./actions/saga.js";
export { type Message, type SignedRequest, Verifier } from "./actions/verifier.js";
export { instrumentAxios } from "./calls/axios.js";
export { fastifyPlugin } from "./calls/fastify.js";
export { instrumentFetch, xidHeaders } from "./calls/fetch.js";
export {
  type GrpcClientInterceptor,
  grpcClientInterceptor,
  type GrpcServerInterceptor,
  grpcServerInterceptor,
} from "./calls/grpc.js";
export type { MiddlewareOptions } from "./calls/incoming.js";
export { middleware, type Middleware } from "./calls/middleware.js";
export type { ClientOptions } from "./calls/outgoing.js";
export {
  currentXid,
  job,
  local,
  rollBackOnly,
  safeToRepeat,
  withoutXid,
} from "./context/current.js";
export {
  AccedeError,
  ActionError,
  BeginError,
  InProgressError,
  KeyReusedError,
  LockLostError,
  LockTimeoutError,
  MessageError,
  OutcomeUnknownError,
  RefusedError,
  RolledBackError,
  VerificationError,
} from "./context/errors.js";
export { Outcome } from "./context/outcome.js";
export {
  Coordinator,
  lock,
  outcome,
  type RollBackOptions,
  runSaga,
  transaction,
} from "./coordinator.js";
export type { CoordinatorOptions } from "./coordinator/settings.js";
export type { KeyDatabase } from "./databases/key-database.js";
export type { LocalTransaction } from "./databases/local-transaction.js";
export { instrumentMysql2 } from "./databases/mysql/mysql2.js";
export { instrumentKnex } from "./databases/orms/knex.js";
export { instrumentPrisma } from "./databases/orms/prisma.js";
export { instrumentSequelize } from "./databases/orms/sequelize.js";
export { instrumentTypeOrm } from "./databases/orms/typeorm.js";
export { instrumentPg } from "./databases/postgresql/pg.js";
export { instrumentPostgres } from "./databases/postgresql/postgres-js.js";
export type { HeldLock, LockOptions } from "./transactions/lock.js";
export { afterCommit, afterRollback } from "./transactions/outcome-hooks.js";
export { retry } from "./transactions/retry.js";
export { type TransactionOptions, withXid } from "./transactions/run.js";
