import { currentScope } from "./context.js";
import { once, wrap } from "./hook.js";
import { setHeaders } from "./outgoing.js";
import type { Scope } from "./scope.js";
import { type ClientOptions, nameOfRequest, StrictCall } from "./strict-call.js";

// The parts of axios that are used here, so that it is not a dependency.
interface Axios {
  readonly interceptors: { readonly request: object; readonly response: object };
  getUri(config: never): string;
}

interface Config {
  readonly method?: string;
  readonly headers: { set(name: string, value: string): unknown; delete(name: string): unknown };
}

interface Response {
  readonly status: number;
  readonly data: unknown;
  readonly config?: Config;
}

interface Interceptor {
  fulfilled(value: never): unknown;
  rejected?(error: unknown): unknown;
}

/**
 * Makes the requests of an axios instance part of the running transaction, and returns the
 * instance. It is strict unless the options say otherwise.
 */
export function instrumentAxios<T extends Axios>(axios: T, options: ClientOptions = {}): T {
  once(axios.interceptors, () => {
    prepend(axios.interceptors.request, (scope) => ({
      fulfilled: (config: Config) => {
        setHeaders(scope, config.headers, (name) => config.headers.delete(name));
        return config;
      },
    }));
    if (options.strict === false) return;
    prepend(axios.interceptors.response, (scope) =>
      judge(axios, new StrictCall(scope, "a request of axios", options)),
    );
  });
  return axios;
}

/**
 * Axios lists its interceptors for each request, in the caller's context. The first in the list is
 * the nearest to the network, where no other one has yet replaced a response or hidden an error.
 */
function prepend(interceptors: object, create: (scope: Scope) => Interceptor): void {
  wrap(interceptors as { forEach: unknown }, "forEach", (_, [visit], forEach) => {
    const scope = currentScope();
    if (scope) (visit as (interceptor: Interceptor) => void)(create(scope));
    return forEach(visit);
  });
}

function judge(axios: Axios, call: StrictCall): Interceptor {
  const nameAfter = (config: Config | undefined): void => {
    try {
      if (config) call.name = nameOfRequest(config.method, axios.getUri(config as never));
    } catch {
      // The URL is invalid, and the request's own error says so.
    }
  };
  return {
    fulfilled: (response: Response) => {
      nameAfter(response.config);
      call.watchBody(response.data, () => true);
      call.respond(response.status);
      return response;
    },
    rejected: (error) => {
      const { config, response } = Object(error) as { config?: Config; response?: Response };
      nameAfter(config);
      // The error for a body that broke off has the response's successful status.
      if (response && response.status >= 300) call.respond(response.status);
      else call.fail(error);
      throw error;
    },
  };
}
