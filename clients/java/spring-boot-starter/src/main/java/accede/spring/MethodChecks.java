package accede.spring;

import accede.Call;
import accede.ReturnedWork;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.scheduling.annotation.Async;

/** Fails the start-up for a method on which Spring would break the promise of a transaction, an action or a key. */
final class MethodChecks {
    private static final String CONTINUATION = "kotlin.coroutines.Continuation";
    private static final String NOT_OVERRIDABLE =
            "cannot be called through Spring's proxy; it must not be private, static or final";

    private MethodChecks() {
    }

    static IllegalStateException refusal(Method method, String complaint) {
        return new IllegalStateException(
                method.getDeclaringClass().getSimpleName() + "." + method.getName() + " " + complaint);
    }

    /** Checks those of a bean's methods to which {@link GlobalTransaction} applies. */
    static void checkTransactions(Class<?> type, List<Method> methods) {
        boolean coversAll = !methods.isEmpty() && AnnotatedElementUtils.hasAnnotation(type, GlobalTransaction.class);
        // A call from another transaction's method would only join that one.
        Predicate<String> isHarmless = caller -> coversAll || isTransaction(caller, methods);
        for (Method method : methods) {
            GlobalTransaction global = AnnotatedElementUtils.findMergedAnnotation(method, GlobalTransaction.class);
            if (global != null) {
                refuseCoroutine(method);
            }
            if (global != null && !global.key().isEmpty()) {
                requireIntercepted(type, method, "its idempotency key");
            } else if (global != null || coversAll && method.getModifiers() == (Modifier.PUBLIC | Modifier.FINAL)) {
                requireIntercepted(type, method, "its @GlobalTransaction", isHarmless);
            }
        }
    }

    /** Whether all methods of this name are annotated. A lambda counts as the method that contains it. */
    private static boolean isTransaction(String caller, List<Method> methods) {
        String name = caller.replaceFirst("^lambda\\$(.+)\\$\\d+$", "$1");
        List<Method> named = methods.stream().filter(method -> method.getName().equals(name)).toList();
        return !named.isEmpty() && named.stream()
                .allMatch(method -> AnnotatedElementUtils.hasAnnotation(method, GlobalTransaction.class));
    }

    static void refuseCoroutine(Method method) {
        if (Stream.of(method.getParameterTypes()).map(Class::getName).anyMatch(CONTINUATION::equals)) {
            throw refusal(method, "is a suspend function, but coroutines are not supported, because a transaction"
                    + " stays with its thread; make it an ordinary function");
        }
    }

    /** Takes what a call would lose if it missed the bean's proxy. */
    static void requireIntercepted(Class<?> type, Method method, String lost) {
        requireIntercepted(type, method, lost, caller -> false);
    }

    private static void requireIntercepted(Class<?> type, Method method, String lost, Predicate<String> isHarmless) {
        if (!isOverridable(method)) {
            throw refusal(method, "would lose " + lost + ", because it " + NOT_OVERRIDABLE);
        }
        for (String caller : SelfCalls.callersOf(type, method)) {
            if (!isHarmless.test(caller)) {
                throw refusal(method, "is called by " + caller + " in its own class, which bypasses Spring's proxy"
                        + " and would lose " + lost + "; move one of them to another bean");
            }
        }
    }

    private static boolean isOverridable(Method method) {
        return (method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) == 0;
    }

    static void requireHandler(Class<?> type, Method handler, Method run) {
        refuseCoroutine(handler);
        if (!isOverridable(handler)) {
            throw refusal(handler, NOT_OVERRIDABLE);
        }
        Class<?>[] parameters = handler.getParameterTypes();
        if (parameters.length == 0 || parameters[0] != Call.class
                || parameters.length > Math.min(2, run.getParameterCount())
                || parameters.length == 2 && !handler.getGenericParameterTypes()[1]
                        .equals(run.getGenericParameterTypes()[1])) {
            throw refusal(handler, "must take a Call, and then at most the action's one input; use a record for"
                    + " several values");
        }
        Class<?> result = handler.getReturnType();
        if (Stream.of(handler, type).anyMatch(each -> AnnotatedElementUtils.hasAnnotation(each, Async.class))
                || Future.class.isAssignableFrom(result) || CompletionStage.class.isAssignableFrom(result)
                || ReturnedWork.isForLater(result)) {
            throw refusal(handler, "would count as done before its work is; make it synchronous");
        }
        if (!handler.equals(run) && result != void.class) {
            throw refusal(handler, "would count as done whatever it returns, even an error response; make it void, and"
                    + " throw if it fails");
        }
        if (!handler.equals(run) && needsLogin(type, handler)) {
            throw refusal(handler, "needs a logged-in user, but the coordinator's callback has none, so it would fail"
                    + " forever; give it @PreAuthorize(\"permitAll()\"), or move the class's rule to other methods");
        }
    }

    /** By name, because a service may lack Spring Security. A method's rule replaces its class's. */
    private static boolean needsLogin(Class<?> type, Method handler) {
        return Stream.of(handler, type)
                .flatMap(each -> MergedAnnotations.from(each, MergedAnnotations.SearchStrategy.TYPE_HIERARCHY).stream())
                .filter(rule -> rule.getType().getSimpleName()
                        .matches("PreAuthorize|PostAuthorize|Secured|RolesAllowed|DenyAll|PermitAll"))
                .findFirst()
                .filter(rule -> !rule.getType().getSimpleName().equals("PermitAll")
                        && !rule.getValue("value").map(String::valueOf).orElse("").matches("true|permitAll(\\(\\))?"))
                .isPresent();
    }
}
