package accede;

import java.lang.reflect.Method;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** Recognizes a result that is an error response of Spring or JAX-RS. By name, because a service may lack them. */
final class ErrorResponses {
    private static final String ENTITY = "org.springframework.http.ResponseEntity";
    private static final String JAX_RS = "jakarta.ws.rs.core.Response";
    /** Each type's method for its status. */
    private static final Map<String, String> TYPES = Map.of(ENTITY, "getStatusCode",
            JAX_RS, "getStatus",
            "org.springframework.http.ProblemDetail", "getStatus",
            "org.springframework.web.ErrorResponse", "getStatusCode",
            "org.springframework.web.servlet.ModelAndView", "getStatus",
            "org.springframework.web.servlet.function.ServerResponse", "statusCode");
    /** Clients return the same class as controllers, but these come only from another service. */
    private static final List<String> SERVER_HEADERS =
            List.of(Headers.JOINED, "date", "content-length", "transfer-encoding");
    private static final ClassValue<Optional<Class<?>>> RESPONSE_TYPE = new ClassValue<>() {
        @Override
        protected Optional<Class<?>> computeValue(Class<?> type) {
            return ReturnedWork.supertypes(type).filter(each -> TYPES.containsKey(each.getName())).findFirst();
        }
    };

    private ErrorResponses() {
    }

    /** Returns null unless the HTTP status is an error. */
    static String describe(int status) {
        return status >= 400 ? "the status " + status : null;
    }

    /** Returns null unless the result is an error response of this service. */
    static String describe(Object result) {
        Class<?> type = result == null ? null : RESPONSE_TYPE.get(result.getClass()).orElse(null);
        if (type == null) {
            return null;
        }
        try {
            Method getStatus = type.getMethod(TYPES.get(type.getName()));
            Object status = getStatus.invoke(result);
            if (status != null && !(status instanceof Integer)) {
                status = getStatus.getReturnType().getMethod("value").invoke(status);
            }
            String error = status instanceof Integer code ? describe(code.intValue()) : null;
            return error != null && wasReceived(type, result) ? null : error;
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("accede-client does not support this version of " + type.getName(), error);
        }
    }

    private static boolean wasReceived(Class<?> type, Object response) throws ReflectiveOperationException {
        for (String name : SERVER_HEADERS) {
            if (header(type, response, name) != null) {
                return true;
            }
        }
        return false;
    }

    /** Returns null if the header is missing, or if no client returns this type. */
    private static Object header(Class<?> type, Object response, String name) throws ReflectiveOperationException {
        return switch (type.getName()) {
            case JAX_RS -> type.getMethod("getHeaderString", String.class).invoke(response, name);
            case ENTITY -> {
                Method getHeaders = type.getMethod("getHeaders");
                Method getFirst = getHeaders.getReturnType().getMethod("getFirst", String.class);
                yield getFirst.invoke(getHeaders.invoke(response), name);
            }
            default -> null;
        };
    }
}
