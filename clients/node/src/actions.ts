import { callAction } from "./actions/call.js";
import {
  type FastifyPlugin,
  fastifyPluginOf,
  fetchHandlerOf,
  listenerOf,
} from "./actions/callback-mounts.js";
import { answer, type Callback, cannotBeStep, type Reply } from "./actions/callbacks.js";
import { type ActionHandlers, baseUrlOf, Definition } from "./actions/definition.js";
import { SagaStep, type StepOptions } from "./actions/saga.js";
import { sign, Verifier } from "./actions/verifier.js";
import { actionPaths } from "./calls/headers.js";
import type { Calls } from "./context/coordinator-calls.js";
import { ActionError } from "./context/errors.js";
import { callsOf, type Coordinator } from "./coordinator.js";
import { defaultCalls } from "./coordinator/client.js";
import { currentOverrides, type Listener, type Overrides } from "./coordinator/overrides.js";

export interface ActionsOptions {
  /** The coordinator's secret for the URL. Pass two during a rotation. */
  readonly secret: string | readonly string[];
  /** For transactions that were begun elsewhere. Defaults to the one that the environment names. */
  readonly coordinator?: Coordinator;
}

export interface Action<Input, Result> {
  /**
   * Runs the action in the current global transaction. After any failure, that rolls back.
   *
   * @throws {ActionError} or the error of `run`.
   */
  (input: Input): Promise<Result>;
  /** Returns a step for `runSaga`. */
  step(input: Input, options?: StepOptions): SagaStep;
}

interface Endpoint {
  readonly url: string;
  readonly secrets: readonly string[];
  readonly verifier: Verifier;
}

/** A service's actions, and the handler at which the coordinator confirms and cancels them. */
export class Actions {
  readonly #definitions = new Map<string, Definition>();
  readonly #configured: Endpoint;
  readonly #overridden = new WeakMap<Overrides, Endpoint>();
  readonly #calls: () => Calls;

  /** `url` is where the coordinator reaches the handler, on any instance of this service. */
  constructor(url: string | URL, options: ActionsOptions) {
    const { secret = [], coordinator } = Object(options) as Partial<ActionsOptions>;
    this.#configured = endpointOf(baseUrlOf(url), secret);
    actionPaths.bases.add(new URL(this.#configured.url).pathname);
    const calls = coordinator && callsOf(coordinator);
    this.#calls = () => calls ?? defaultCalls();
  }

  /** Defines an action. Do so at startup, because its cancel can come after a restart. */
  define<Input = void, Result = void>(
    name: string,
    handlers: ActionHandlers<Input, Result>,
  ): Action<Input, Result> {
    const definition = new Definition(name, handlers);
    if (this.#definitions.has(name)) {
      throw new TypeError(`the action "${name}" is already defined; define each once, at startup`);
    }
    this.#definitions.set(name, definition);
    actionPaths.names.add(name);
    const call = (...args: [Input]): Promise<Result> => {
      const { url: base, secrets } = this.#endpoint();
      const url = `${base}/${name}`;
      const target = { url, signature: sign(secrets, `action.0.${url}`), calls: this.#calls };
      return callAction(definition, target, args) as Promise<Result>;
    };
    const step = (input: Input, options?: StepOptions): SagaStep => {
      if (definition.confirms) throw new ActionError(cannotBeStep(name));
      return new SagaStep(() => this.#endpoint().url, name, input, options);
    };
    return Object.assign(call, { step });
  }

  /** For Express, NestJS and node:http: `app.use("/accede", actions.handler())`. */
  handler(): Listener {
    return listenerOf((callback) => this.#answer(callback));
  }

  /** For Fastify: `await app.register(actions.fastifyPlugin(), { prefix: "/accede" })`. */
  fastifyPlugin(): FastifyPlugin {
    return fastifyPluginOf(this.handler());
  }

  /** For servers that take a `Request` and return a `Response`. */
  fetchHandler(): (request: Request) => Promise<Response> {
    return fetchHandlerOf((callback) => this.#answer(callback));
  }

  #answer(callback: Callback): Promise<Reply> {
    const { verifier } = this.#endpoint();
    return answer({ actions: this.#definitions, verifier, calls: this.#calls }, callback);
  }

  #endpoint(): Endpoint {
    const overrides = currentOverrides();
    if (!overrides) return this.#configured;
    const endpoint =
      this.#overridden.get(overrides) ??
      endpointOf(overrides.serve(this.handler()), overrides.secret);
    this.#overridden.set(overrides, endpoint);
    return endpoint;
  }
}

function endpointOf(url: string, secret: string | readonly string[]): Endpoint {
  return { url, secrets: [secret].flat(), verifier: new Verifier(secret) };
}
