export type { ActionHandlers, Call } from "./action.js";
export { type Action, Actions, type ActionsOptions } from "./actions.js";
export { instrumentAxios } from "./axios.js";
export { Outcome } from "./calls.js";
export { currentXid, local, withoutXid } from "./context.js";
export {
  Coordinator,
  lock,
  outcome,
  type RollBackOptions,
  runSaga,
  transaction,
} from "./coordinator.js";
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
} from "./errors.js";
export { fastifyPlugin } from "./fastify.js";
export {
  type GrpcClientInterceptor,
  grpcClientInterceptor,
  type GrpcServerInterceptor,
  grpcServerInterceptor,
} from "./grpc.js";
export type { MiddlewareOptions } from "./incoming.js";
export type { KeyDatabase } from "./key-database.js";
export { instrumentKnex } from "./knex.js";
export type { LocalTransaction } from "./local-transaction.js";
export type { HeldLock, LockOptions } from "./lock.js";
export { publish, type PublishOptions, receive, record } from "./messages.js";
export { middleware, type Middleware } from "./middleware.js";
export { instrumentMysql2 } from "./mysql2.js";
export { afterCommit, afterRollback } from "./outcome-hooks.js";
export type { ClientOptions } from "./outgoing-call.js";
export { instrumentFetch, xidHeaders } from "./outgoing.js";
export { instrumentPg } from "./pg.js";
export { instrumentPostgres } from "./postgres.js";
export { instrumentPrisma } from "./prisma.js";
export { retry } from "./retry.js";
export {
  remoteStep,
  type SagaOptions,
  type SagaResults,
  type SagaStep,
  type StepOptions,
} from "./saga.js";
export { rollBackOnly, safeToRepeat } from "./scope.js";
export { instrumentSequelize } from "./sequelize.js";
export type { CoordinatorOptions } from "./settings.js";
export { type TransactionOptions, withXid } from "./transaction.js";
export { instrumentTypeOrm } from "./typeorm.js";
export { type Message, type SignedRequest, Verifier } from "./verifier.js";
