import { currentScope } from "../context/current.js";
import { decisionWait } from "../context/decision-wait.js";
import { once, wrap } from "../context/hook.js";
import type { Scope } from "../context/scope.js";
import { mayHaveLostXid } from "./fetch.js";
import { CONTEXT_HEADER, isSafeMethod } from "./headers.js";
import {
  admitWrite,
  type ClientOptions,
  type HeaderMap,
  nameOfRequest,
  OutgoingCall,
  strictnessOf,
} from "./outgoing.js";

// The parts of axios that are used here, so that it is not a dependency.
interface Axios {
  readonly interceptors: { readonly request: object; readonly response: object };
  getUri(config: never): string;
}

interface Config {
  readonly method?: string;
  readonly signal?: AbortSignal;
  readonly headers: HeaderMap & { delete(name: string): unknown };
}

interface Response {
  readonly status: number;
  readonly headers?: Partial<Record<string, unknown>>;
  readonly data: unknown;
  readonly config?: Config;
}

interface Interceptor {
  fulfilled(value: never): unknown;
  rejected?(error: unknown): unknown;
}

const WITHOUT_CONTEXT: Interceptor = {
  fulfilled: (config: Config) => {
    config.headers.set(CONTEXT_HEADER, "none");
    return config;
  },
};

/**
 * Makes the requests of an axios instance part of the running transaction, and returns the
 * instance. It is strict unless the options say otherwise.
 */
export function instrumentAxios<T extends Axios>(axios: T, options: ClientOptions = {}): T {
  once(axios.interceptors, () => {
    const isStrict = strictnessOf(options);
    // Axios lists a request's interceptors and then its response's, with nothing in between.
    let call: OutgoingCall | undefined;
    prepend(axios.interceptors.request, (scope) => {
      call = scope && new OutgoingCall(scope, "a request of axios", options);
      if (scope && call) return joinRequest(axios, scope, call, isStrict);
      return isStrict && mayHaveLostXid() ? WITHOUT_CONTEXT : undefined;
    });
    prepend(axios.interceptors.response, (scope) => scope && call && judge(axios, call));
  });
  return axios;
}

/**
 * Axios lists its interceptors for each request, in the caller's context. The first in the list is
 * the nearest to the network, where no other one has yet replaced a response or hidden an error.
 */
function prepend(
  interceptors: object,
  create: (scope: Scope | undefined) => Interceptor | undefined,
): void {
  wrap(interceptors as { forEach: unknown }, "forEach", (_, [visit], forEach) => {
    const interceptor = create(currentScope());
    if (interceptor) (visit as (interceptor: Interceptor) => void)(interceptor);
    return forEach(visit);
  });
}

function joinRequest(axios: Axios, scope: Scope, call: OutgoingCall, isStrict: boolean): Interceptor {
  return {
    fulfilled: async (config: Config) => {
      const wait = decisionWait(config.signal);
      if (wait) await wait;
      // A commit has made the call an ordinary one, or axios is about to cancel it.
      if (!currentScope() || (scope.isLate && config.signal?.aborted)) return config;
      const mayWrite = !isSafeMethod(config.method);
      if (mayWrite) {
        call.name = nameOfRequest(config.method, axios.getUri(config as never));
        admitWrite(scope, config, call.name, isStrict);
      }
      call.setHeaders(config.headers, (name) => config.headers.delete(name), mayWrite);
      return config;
    },
  };
}

function judge(axios: Axios, call: OutgoingCall): Interceptor {
  const nameAfter = (config: Config | undefined): void => {
    try {
      if (config) call.name = nameOfRequest(config.method, axios.getUri(config as never));
    } catch {
      // The URL is invalid, and the request's own error says so.
    }
  };
  const respond = ({ config, status, headers }: Response): void => {
    call.respond(config, status, (name) => headers?.[name]);
  };
  return {
    fulfilled: (response: Response) => {
      if (!currentScope()) return response;
      nameAfter(response.config);
      const header = (name: string): unknown => response.headers?.[name];
      call.watchBody({ stream: response.data, isRead: () => true }, header);
      respond(response);
      if (response.status < 400 && !isSafeMethod(response.config?.method))
        call.checkJoined(response.status, header);
      return response;
    },
    rejected: (error) => {
      if (!currentScope()) throw error;
      const { config, response } = Object(error) as { config?: Config; response?: Response };
      nameAfter(config);
      // The error for a body that broke off has the response's successful status.
      if (response && response.status >= 300) respond(response);
      else call.fail(error);
      throw error;
    },
  };
}
