package accede;

import java.lang.reflect.Method;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** Recognizes a transaction's result that is an error response of Spring. By name, because a service may lack that. */
final class ErrorResponses {
    private static final String ENTITY = "org.springframework.http.ResponseEntity";
    /** Each type's method for its status. */
    private static final Map<String, String> TYPES = Map.of(ENTITY, "getStatusCode",
            "org.springframework.http.ProblemDetail", "getStatus",
            "org.springframework.web.ErrorResponse", "getStatusCode",
            "org.springframework.web.servlet.ModelAndView", "getStatus",
            "org.springframework.web.servlet.function.ServerResponse", "statusCode");
    /** Spring's clients return the same class as its controllers, but these come only from another service. */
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
            return error != null && type.getName().equals(ENTITY) && wasReceived(type, result) ? null : error;
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("accede-client does not support this version of " + type.getName(), error);
        }
    }

    private static boolean wasReceived(Class<?> type, Object entity) throws ReflectiveOperationException {
        Method getHeaders = type.getMethod("getHeaders");
        Method getFirst = getHeaders.getReturnType().getMethod("getFirst", String.class);
        for (String name : SERVER_HEADERS) {
            if (getFirst.invoke(getHeaders.invoke(entity), name) != null) {
                return true;
            }
        }
        return false;
    }
}
